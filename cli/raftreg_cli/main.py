"""Console script `raftreg`: runs a command and converts its error to a message and an exit code.

The exit code of each error is defined in `raftreg.errors`; `raftreg --help` lists all codes.
"""

import errno
import os
import sys
from typing import TYPE_CHECKING, Any

import click
import msgspec

from raftreg.errors import (
    ConnectionLost,
    Forbidden,
    NoLeader,
    NotHttp,
    RaftregError,
    UnknownOutcome,
    Unreachable,
)
from raftreg_cli import container, imports, overview
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import printable
from raftreg_cli.suggestions import COMMAND_OPTIONS, with_advice

if TYPE_CHECKING:
    from raftreg.client.access.client_file import ClientFile

#: Names of commands with "module:attribute". Each also has a line in `overview.GROUPS`.
COMMANDS = {
    "acl": "raftreg_cli.access.command:acl",
    "agent": "raftreg_cli.processes.serve:agent",
    "bridge": "raftreg_cli.migration.command:bridge",
    "chaos": "raftreg_cli.chaos.command:chaos",
    "completion": "raftreg_cli.commands.completion:completion",
    "config": "raftreg_cli.config.entry:config",
    "containers": "raftreg_cli.containers.command:containers",
    "context": "raftreg_cli.contexts.command:context",
    "datacenter": "raftreg_cli.datacenters.command:datacenter",
    "demo": "raftreg_cli.demo.command:demo",
    "dev": "raftreg_cli.processes.serve:dev",
    "doctor": "raftreg_cli.doctor.command:doctor",
    "edge": "raftreg_cli.edge.command:edge",
    "envoy": "raftreg_cli.envoy.command:envoy",
    "external": "raftreg_cli.external.command:external",
    "forget": "raftreg_cli.commands.hosts:forget",
    "grant": "raftreg_cli.setup.grant:grant",
    "health": "raftreg_cli.commands.health:health",
    "history": "raftreg_cli.history.command:history",
    "init": "raftreg_cli.setup.command:init",
    "intention": "raftreg_cli.commands.intention:intention",
    "invite": "raftreg_cli.setup.invite:invite",
    "join": "raftreg_cli.setup.command:join",
    "kubernetes": "raftreg_cli.kubernetes.command:kubernetes",
    "kv": "raftreg_cli.kv.command:kv",
    "leave": "raftreg_cli.setup.command:leave",
    "lock": "raftreg_cli.commands.lock:lock",
    "login": "raftreg_cli.login.command:login",
    "logout": "raftreg_cli.login.command:logout",
    "lookup": "raftreg_cli.commands.lookup:lookup",
    "maint": "raftreg_cli.commands.maint:maint",
    "members": "raftreg_cli.commands.hosts:members",
    "mesh": "raftreg_cli.mesh.command:mesh",
    "nodes": "raftreg_cli.commands.hosts:nodes",
    "operator": "raftreg_cli.commands.operator:operator",
    "proxy": "raftreg_cli.processes.run_proxy:proxy",
    "reload": "raftreg_cli.commands.this_host:reload",
    "rollout": "raftreg_cli.rollout.command:rollout",
    "rtt": "raftreg_cli.commands.hosts:rtt",
    "run": "raftreg_cli.commands.run:run",
    "server": "raftreg_cli.processes.serve:server",
    "services": "raftreg_cli.commands.services:services",
    "session": "raftreg_cli.commands.session:session",
    "snapshot": "raftreg_cli.snapshots.command:snapshot",
    "status": "raftreg_cli.status.command:status",
    "template": "raftreg_cli.template.command:template",
    "tls": "raftreg_cli.tls.command:tls",
    "token": "raftreg_cli.commands.token:token",
    "version": "raftreg_cli.commands.version:version_command",
    "watch": "raftreg_cli.watch.command:watch",
    "why": "raftreg_cli.history.why:why",
}
#: Commands whose modules import structlog.
_LOGGING = frozenset({"bridge", "containers", "doctor", "envoy", "proxy", "run", "template"})
#: Programs that the image runs in place of a command, as Consul's image does.
_SHELLS = frozenset({"sh", "/bin/sh", "bash", "/bin/bash"})

_DISK_FULL = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_UNUSABLE = 2
_INTERRUPTED = 130
_BROKEN_PIPE = 141
_UNKNOWN = UnknownOutcome.exit_code
_SAFE_TO_REPEAT = NoLeader.exit_code

#: Exit codes and their meaning. `tests/cli/test_exit_codes.py` compares them with `raftreg.errors`.
EXIT_CODES = {
    0: "success",
    1: "internal error, a problem was found (`status`, `doctor`, `health --fail`), or the history "
    "has a gap",
    2: "invalid command line, file or value",
    3: "permission denied (by the token, or by an intention)",
    4: "not found, or no longer in the history",
    5: "condition not met (cas), conflict, or lock lost",
    6: "no leader, server too busy, or a read failed; nothing was changed, safe to retry",
    7: "unknown outcome: the change may have taken effect",
    8: "no server could be reached, or another program has the port; nothing was changed",
    9: "it would do harm, and there was neither a terminal nor --yes; nothing was changed",
    130: "interrupted",
}
_EPILOG = """\
Commands connect to their own host, to the current context, or to the address in --http-addr or
RAFTREG_HTTP_ADDR. They read a token from RAFTREG_HTTP_TOKEN, and print JSON with --json.

For HTTPS they have --ca-file, --ca-path, --client-cert, --client-key and --tls-server-name, and
read the variables that Consul's commands read."""


def exit_code(error: RaftregError) -> int:
    """Return the exit code of a command that ends with this error."""
    if error.may_have_taken_effect:
        return _UNKNOWN
    return _SAFE_TO_REPEAT if error.exit_code == _UNKNOWN else error.exit_code


class Failure(click.ClickException):
    """Error of raftreg for click, which prints it as one line of text or one JSON object.

    Args:
        error: The error.
        ctx: Context of the command, which knows the output format and whether --stale exists.
    """

    def __init__(self, error: RaftregError, ctx: click.Context) -> None:
        from raftreg.client.access import remedies  # noqa: PLC0415  # heavy; not for --help

        file, is_local = ctx.meta.get("raftreg.target", (None, False))
        super().__init__(remedies.with_sudo(error.message, file))
        self._hint = _hint(error, file, takes_stale=bool(ctx.meta.get("raftreg.takes_stale")))
        if isinstance(error, Forbidden) and not self._hint:
            words = " ".join(ctx.meta["raftreg.words"])
            remedy = remedies.token_remedy(error.message, file, words, is_local=is_local)
            self._hint = remedy or " ".join(getattr(error, "__notes__", ()))
        self.exit_code = exit_code(error)  # type: ignore[misc]  # differs by instance here
        self._error = error
        self._as_json = ctx.meta.get("raftreg.output") == "json"

    def show(self, file: Any = None) -> None:
        """Print the error and a hint to stderr."""
        if self._as_json:
            shape = {
                "error": self._error.code,
                "message": self._error.message,
                "definite": not self._error.may_have_taken_effect,
            }
            click.echo(msgspec.json.encode(shape), err=True)
            return
        # The text may come from another datacenter.
        for line in (*f"Error: {self.message}".split("\n"), *self._hint.splitlines()):
            click.echo(printable(line.expandtabs()), err=True)


class Commands(LazyGroup):
    """Root group; converts errors of commands to `Failure`."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """See `LazyGroup.get_command`."""
        if cmd_name in _LOGGING:
            imports.load_structlog()
        return super().get_command(ctx, cmd_name)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands by task, and then the options."""
        overview.write_groups(formatter)
        click.Command.format_options(self, ctx, formatter)  # a group would list the commands again

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the epilog, and then the exit codes."""
        super().format_epilog(ctx, formatter)
        title = "Exit codes (`run`, `lock` and `watch --once` exit with their program's code)"
        with formatter.section(title):
            formatter.write_dl([(str(code), meaning) for code, meaning in EXIT_CODES.items()])

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Store the words of the command line, for suggestions.

        Raises:
            click.UsageError: An option before the command is unknown.
        """
        ctx.meta["raftreg.words"] = tuple(args)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if error.option_name not in COMMAND_OPTIONS:
                raise
            advice = "Write it after the command, as in `raftreg status --json`."
            raise click.UsageError(f"{error.message} {advice}", error.ctx) from error

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command.

        Raises:
            Failure: The command raised a `RaftregError`.
            click.ClickException: The command line or a file is invalid.
        """
        try:
            result = self._invoke(ctx)
            sys.stdout.flush()  # at the exit, an error could not be handled
        except click.UsageError as error:
            if message := with_advice(error, ctx.meta["raftreg.words"]):
                raise click.UsageError(message, error.ctx) from error
            raise
        except click.FileError as error:
            error.exit_code = _UNUSABLE  # type: ignore[misc]  # click would make it 1
            raise
        except BrokenPipeError:
            _forget_stdout()
            ctx.exit(_BROKEN_PIPE)
        except OSError as error:
            if error.errno not in _DISK_FULL or _debug(ctx):
                raise
            _forget_stdout()
            raise click.ClickException(f"the output can't be written: {error.strerror}") from error
        except KeyboardInterrupt, click.Abort:
            ctx.exit(_INTERRUPTED)  # click would make it 1
        return result

    def _invoke(self, ctx: click.Context) -> Any:
        """Run the command; convert each `RaftregError` to a `Failure` unless --debug is given."""
        try:
            try:
                return super().invoke(ctx)
            except ExceptionGroup as group:
                if _debug(ctx):
                    raise
                raise _cause_in(group) from group
        except RaftregError as error:
            if _debug(ctx):
                raise
            raise Failure(error, ctx) from error


@click.group(
    cls=Commands,
    found_at=COMMANDS,
    epilog=_EPILOG,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(package_name="raftreg", prog_name="raftreg")
@click.option("--debug", is_flag=True, envvar="RAFTREG_DEBUG", help="Show tracebacks of errors.")
@click.pass_context
def cli(ctx: click.Context, debug: bool) -> None:
    """A service registry replicated by Raft, with agents, health checks, DNS and Consul's API."""
    ctx.meta["raftreg.debug"] = debug


def main() -> None:
    """Run the console script. Tracebacks are shown only with --debug."""
    imports.begin("".join(sys.argv[1:2]))
    _open_missing_streams()
    try:
        _run(sys.argv[1:])
    except Exception as fault:
        if "--debug" in sys.argv or os.environ.get("RAFTREG_DEBUG"):
            raise
        if isinstance(fault, PermissionError) and fault.filename:
            sys.exit(f"Error: can't use {fault.filename}: {fault.strerror}; check its owner")
        click.echo(f"Error: internal error: {type(fault).__name__}: {fault}", err=True)
        click.echo("Please report it, with the traceback that --debug shows.", err=True)
        sys.exit(1)


def _run(words: list[str]) -> None:
    """Run a command line of raftreg, or one for Consul or its image."""
    first = words[0] if words else ""
    if first in _SHELLS and "RAFTREG_DEFAULT_CONSUL_DIR" in os.environ:
        os.execvp(first, words)  # the container's command
    container.fork_below_init()
    # Docker, Podman and Kubernetes keep it writable in a read-only container.
    container.fall_back_for_temporary_files("/dev/shm")
    if first in {"agent", "consul", "dev", "server"}:
        from raftreg_cli.consul_image.program import own_words  # noqa: PLC0415  # heavy

        try:
            words = own_words(words)
        except RaftregError as error:
            for line in f"Error: {error.message}".split("\n"):
                click.echo(printable(line), err=True)
            sys.exit(exit_code(error))
        if words[0] == "info":
            from raftreg_cli.consul_image.info import info  # noqa: PLC0415  # likewise

            cli.add_command(info)
    cli.main(words, prog_name="raftreg")


def _debug(ctx: click.Context) -> bool:
    return bool(ctx.meta.get("raftreg.debug"))


def _hint(error: RaftregError, file: ClientFile | None, *, takes_stale: bool) -> str:
    """Return advice for the command line, which the error's own text can't contain."""
    if error.code in {"tls_failed", "no_server_reached"}:
        return ""  # the text has the remedy. The classes would import the whole client
    if error.message == "ACL support disabled":
        return (
            "Access control is off. `raftreg init` sets up a cluster with it; "
            "docs/operations/access-control.md turns it on in an existing one."
        )
    if isinstance(error, NotHttp):
        return (
            "Commands need the HTTP port of an agent or server, 8500 unless configured otherwise."
        )
    if isinstance(error, Unreachable):
        return _unreachable_hint(error, file)
    if error.may_have_taken_effect:
        return "The change may have taken effect: check before you repeat it."
    if isinstance(error, ConnectionLost):
        return "Is that the HTTP port of an agent or server?"
    if isinstance(error, NoLeader):
        stale = "With --stale a server answers without a leader. " if takes_stale else ""
        return f"{stale}`raftreg status` shows which servers are missing."
    return ""


def _unreachable_hint(error: Unreachable, file: ClientFile | None) -> str:
    """Return advice for a process that takes no connection, which may be that of this host."""
    address = file.http_addr.rpartition("/")[2] if file and file.is_of_host else ""
    if file and address and address in error.message:
        role = "server" if file.is_of_server else "agent"
        return (
            f"The {role} of this host does not answer. Read its log, and start it; with systemd: "
            f"`journalctl -u raftreg-{role}`, `sudo systemctl start raftreg-{role}`. "
            "`sudo raftreg doctor` checks its settings and files."
        )
    if file and file.is_of_person:
        return "`raftreg context` lists your clusters. If all servers were replaced, join anew."
    return (
        "Is an agent or server running there? Say where with --http-addr HOST:PORT or "
        "RAFTREG_HTTP_ADDR; `raftreg dev` starts one to try."
    )


def _cause_in(group: ExceptionGroup[Exception]) -> Exception:
    """Return the first error of raftreg in the group of a task group, or else its first error."""
    first: Exception = group.subgroup(RaftregError) or group
    while isinstance(first, ExceptionGroup):
        first = first.exceptions[0]
    return first


def _forget_stdout() -> None:
    """Redirect stdout after a broken pipe, so that the interpreter reports no error at its exit."""
    with open(os.devnull, "w") as nowhere:  # noqa: PTH123  # a device
        os.dup2(nowhere.fileno(), sys.stdout.fileno())


def _open_missing_streams() -> None:
    """Open /dev/null for standard streams that the caller has closed, as `>&-` does.

    The next files and sockets would otherwise get their numbers, and their output.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # gets the lowest free number
            os.set_inheritable(number, True)
            setattr(sys, name, os.fdopen(number, "w" if number else "r", closefd=False))


if __name__ == "__main__":
    main()
