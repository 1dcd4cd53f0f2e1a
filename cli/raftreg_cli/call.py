"""Common options of commands that send requests: address, token, time limit, output format.

@kv.command("get")
@click.argument("key")
@with_client
async def get(call: Call, key: str) -> None: ...
"""

import functools
import shlex
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from pathlib import Path
from random import SystemRandom
from typing import Any, Concatenate, Final, Protocol

import click
import msgspec
from click.core import ParameterSource

from raftreg.client.access.client_file import ClientFile
from raftreg.client.access.contexts import Context
from raftreg.client.access.defaults import ADDRESS_VARIABLES, find_target
from raftreg.client.access.tokens import TOKEN_FILE_VARIABLES, TOKEN_VARIABLES
from raftreg.client.api import RegistryClient
from raftreg.client.options import Consistency, ParamValue, Read, segment
from raftreg.client.tls import ClientTls, TlsOptions, client_tls
from raftreg.config import token_in
from raftreg.errors import Forbidden
from raftreg.runtime.clock import SystemClock
from raftreg_cli import imports
from raftreg_cli.contexts.remote import RemoteClient, follow
from raftreg_cli.durations import Duration
from raftreg_cli.hidden_rows import EMPTY, explained, warn_of_old_copy
from raftreg_cli.listener import check_listener
from raftreg_cli.output import Columns, Output, printable, show, show_line
from raftreg_cli.processes import process

type Command[**P] = Callable[Concatenate[Call, P], Awaitable[int | None]]
HTTP_ADDR_DEFAULT = "127.0.0.1:8500"
#: Commands that act on the agent that they call. They never call the servers of a person's file.
_OF_THIS_HOST: Final = (
    "containers",
    "maint",
    "reload",
    "run",
    "services deregister",
    "services register",
)
#: Parameters that tell the processes of a command apart, and hold no secret.
_NAMING: Final = ("config", "key", "prefix", "service", "method", "name")
_SHORT_FORM = "raftreg.json"
_DATACENTER = "raftreg.datacenter"
CONNECT_S_MAX = 2.0
_SERVICES_PER_PAGE = 1_000  #: the most that servers allow
#: Options for HTTPS, with their fields of `TlsOptions`.
_TLS_OPTIONS: Final = {
    "ca_file": "ca_file",
    "ca_path": "ca_path",
    "client_cert": "client_cert",
    "client_key": "client_key",
    "tls_server_name": "server_name",
}


class Connect(Protocol):
    """Creates a client with the token and the time limit of a command."""

    def __call__(self, addresses: Sequence[str], /, *, tls: ClientTls = ...) -> RegistryClient:
        """Create a client for some addresses; by default with the TLS of the command."""
        ...


class Call(msgspec.Struct, frozen=True):
    """Context of a running command.

    Attributes:
        client: Client for the address that was given.
        output: Format of the output.
        addresses: The addresses that were given.
        connect: Creates a client for other addresses, with the same time limit and given token.
        tls: Options for HTTPS, from the command line and the environment.
        file, context: See `Target`.
    """

    client: RegistryClient
    output: Output
    addresses: tuple[str, ...]
    connect: Connect
    tls: TlsOptions = TlsOptions(enabled=False)
    file: ClientFile | None = None
    context: Context | None = None

    @property
    def where(self) -> str:
        """End of a suggested command, by which it acts on the same datacenter as this one."""
        return self.client.datacenter and f" --datacenter {shlex.quote(self.client.datacenter)}"

    async def get(self, path: str, **params: ParamValue) -> Any:
        """Send a GET request and return the JSON of the response."""
        return (await self.client.request("GET", path, params=params)).json()

    async def services(self, **params: ParamValue) -> list[Any]:
        """Return the rows of all pages of /v1/health/services."""
        params |= {"page-size": _SERVICES_PER_PAGE}
        page = await self.get("/v1/health/services", **params)
        rows: list[Any] = page["Services"]
        while page["After"]:
            page = await self.get("/v1/health/services", **params, after=page["After"])
            rows += page["Services"]
        return rows

    async def warn_if_missing(self, path: str, what: str, **params: ParamValue) -> bool:
        """Warn that there is no `what`, and return True, if a read finds and hides nothing."""
        was_filtered, self.client.was_filtered = self.client.was_filtered, False
        is_missing = False
        with suppress(Forbidden):
            found = await self.client.request("GET", path, params=params, accept=(200, 404))
            is_missing = (found.status == 404 or not found.json()) and not self.client.was_filtered
        if is_missing:
            click.echo(printable(f"Warning: there is no {what}."), err=True)
        self.client.was_filtered = was_filtered  # the result of the command lacks nothing
        return is_missing

    async def warn_if_unregistered(self, service: str, **params: ParamValue) -> bool:
        """Warn of a service without instances, whose name may be mistyped."""
        path = f"/v1/catalog/service/{segment(service)}"
        return await self.warn_if_missing(path, f"instance of a service {service!r}", **params)

    def show(self, data: Any, table: Columns | str) -> None:
        """Print the result of the command, as `output.show`."""
        if isinstance(table, Columns) and not table.rows:
            click.get_current_context().meta[EMPTY] = True
        show(self.output, data, table)

    def show_line(self, data: Any, text: str) -> None:
        """Print an event of an endless command, as `output.show_line`."""
        warn_of_old_copy(self.client)
        show_line(self.output, data, text)


def undo_command(*words: str) -> str:
    """Return a command line with the typed options that lead to this cluster, except a token."""
    context, line = click.get_current_context(), ["raftreg", *words]
    for param in context.command.params:
        is_typed = context.get_parameter_source(param.name or "") is ParameterSource.COMMANDLINE
        if is_typed and param.name in ("addresses", "token_file", *_TLS_OPTIONS):
            line += param.opts[0], str(context.params[param.name])
    return shlex.join(line)


def _remember_output(ctx: click.Context, param: click.Parameter, value: str) -> Output:
    """Store the output format for error messages. `--json` wins over `--output`."""
    del param
    output = Output.JSON if ctx.meta.get(_SHORT_FORM) else Output(value)
    ctx.meta["raftreg.output"] = output.value
    return output


def _remember_json(ctx: click.Context, param: click.Parameter, value: bool) -> None:
    """Store `--json`. click handles options in the order in which they were typed."""
    ctx.meta[_SHORT_FORM] = value
    if value and "output" in ctx.params:  # --output came first
        ctx.params["output"] = _remember_output(ctx, param, Output.JSON.value)


def _remember_debug(ctx: click.Context, param: click.Parameter, value: bool) -> None:
    del param
    if value:
        ctx.meta["raftreg.debug"] = True


def _remember_datacenter(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value == "":  # an unset variable of a script must not turn a write into a local one
        raise click.BadParameter("it is empty", ctx, param)
    ctx.meta[_DATACENTER] = value or ""


#: Adds `--datacenter` to a command, whose clients then send `?dc=` with every request.
in_datacenter = click.option(
    "--datacenter",
    metavar="NAME",
    expose_value=False,
    callback=_remember_datacenter,
    help="Datacenter to ask.  [default: this one]",
)


def with_output[F: Callable[..., Any]](command: F) -> F:
    """Add `--output`, `--json` and `--debug` to a command."""
    command = click.option(
        "--debug",
        is_flag=True,
        expose_value=False,
        hidden=True,
        callback=_remember_debug,
    )(command)
    command = click.option(
        "--json",
        is_flag=True,
        expose_value=False,
        is_eager=True,
        callback=_remember_json,
        help="Short for --output json.",
    )(command)
    return click.option(
        "--output",
        "-o",
        type=click.Choice([form.value for form in Output]),
        default=Output.TABLE.value,
        envvar="RAFTREG_OUTPUT",
        show_envvar=True,
        is_eager=True,
        callback=_remember_output,
        help="Output format: a table, or JSON for scripts.",
    )(command)


def with_client[**P](command: Command[P]) -> Callable[..., None]:
    """Add the options of a client to a command, and run it with a `Call`.

    The command fails at once if no server listens at any of the addresses. It may return its exit
    code.
    """
    return _with_client(command, patient=False)


def with_patient_client[**P](command: Command[P]) -> Callable[..., None]:
    """Decorate as `with_client`, for a command that also starts while no server is reachable."""
    return _with_client(command, patient=True)


def _with_client[**P](command: Command[P], *, patient: bool) -> Callable[..., None]:
    """Return the function for `with_client` or, if `patient`, for `with_patient_client`."""

    @with_output
    @click.option(
        "--http-addr",
        "addresses",
        envvar=ADDRESS_VARIABLES,
        show_envvar=True,
        default=HTTP_ADDR_DEFAULT,
        show_default=True,
        metavar="HOST:PORT",
        help="Agent or server address. With a comma-separated list, the next one is tried on "
        "failure.",
    )
    @_tls_options
    @click.option(
        "--token-file",
        type=click.Path(path_type=Path),
        envvar=TOKEN_FILE_VARIABLES,
        show_envvar=True,
        metavar="FILE",
        help="File that holds the token. RAFTREG_HTTP_TOKEN holds the token itself.",
    )
    @click.option(
        "--token",
        envvar=TOKEN_VARIABLES,
        hidden=True,  # on a command line every user of the host could read it
    )
    @click.option(
        "--timeout",
        "timeout_s",
        type=Duration(above_zero=True, bare=True),
        default="10s",
        show_default=True,
        help="Timeout of the request, including retries.",
    )
    @functools.wraps(command)
    def run(*args: Any, **options: Any) -> None:
        output: Output = options.pop("output")
        addresses: str = options.pop("addresses")
        timeout_s: float = options.pop("timeout_s")
        given, file = _token(options.pop("token"), options.pop("token_file"))
        context = click.get_current_context()
        if context.get_parameter_source("addresses") is ParameterSource.DEFAULT:
            addresses = ""
        elif not addresses.strip(", "):
            raise click.UsageError("--http-addr is empty: write HOST:PORT")
        name = context.command_path.partition(" ")[2]
        is_local = name in _OF_THIS_HOST and not (name == "maint" and options["node"])
        find = functools.partial(
            find_target,
            tls=_tls(options),
            token=given,
            token_file=file,
            is_local=is_local,
            is_command=True,
        )
        target = find(addresses or None)
        servers, tls = tuple(target.addresses), client_tls(target.tls)
        context.meta["raftreg.target"] = target.file, is_local
        remote = target.context if target.context and target.context.file().is_of_person else None
        context.meta["raftreg.context"] = remote and remote.name
        context.meta["raftreg.takes_stale"] = any(
            param.name == "stale" for param in context.command.params
        )

        def connect(addresses: Sequence[str], /, *, tls: ClientTls = tls) -> RegistryClient:
            return (RemoteClient if remote else RegistryClient)(
                msgspec.structs.replace(find(addresses), tls=tls),
                timeout_s=timeout_s,
                clock=SystemClock(),
                rng=SystemRandom(),
                datacenter=context.meta.get(_DATACENTER, ""),
            )

        async def connected() -> int | None:
            limit_s = min(timeout_s, CONNECT_S_MAX)
            reached = servers[0] if patient else await check_listener(servers, limit_s, tls)
            async with (
                connect(servers) as client,
                explained(client, context.meta, has_token=bool(target.token())),
                nullcontext() if remote else _reporting(client, name, options, servers),
            ):
                assert isinstance(target.tls, TlsOptions)
                if remote and remote.directory and target.file and not addresses:
                    await follow(client, remote.directory, reached)
                call = Call(
                    client, output, servers, connect, target.tls, target.file, target.context
                )
                return await command(call, *args, **options)

        stays = name in imports.LONG_RUNNING and imports.are_running()
        if code := process.run(connected(), stays=stays):
            sys.exit(code)

    return run


def _reporting(
    client: RegistryClient, name: str, options: dict[str, Any], servers: Sequence[str]
) -> AbstractAsyncContextManager[None]:
    """Return the context in which a long-running command reports how it fares."""
    if name not in imports.LONG_RUNNING or any(map(options.get, ("once", "dry", "dry_run"))):
        return nullcontext()
    from raftreg.client.work_reports import reporting  # noqa: PLC0415  # not for other commands

    given = click.get_current_context().params
    sources = [each.partition(":")[0] for each in given.get("templates", ())]
    names = [str(given[key]) for key in _NAMING if given.get(key)]
    program = " ".join(["raftreg", name, *(sources + names)[:1]])
    is_attended = sys.stderr.isatty()
    # With several addresses it may move on to another agent, and this one would miss it.
    is_standing = name not in ("lock", "run") and len(servers) == 1 and not is_attended
    return reporting(client, program, is_attended=is_attended, is_standing=is_standing)


def reads[F: Callable[..., Any]](command: F) -> F:
    """Add `--stale` and `--consistent`; the command gets `read: Read`."""

    @click.option("--stale", is_flag=True, help="Answer from any server, even without a leader.")
    @click.option("--consistent", is_flag=True, help="Linearizable read (the default).")
    @functools.wraps(command)
    def run(*args: Any, stale: bool, consistent: bool, **options: Any) -> Any:
        if stale and consistent:
            raise click.UsageError("--stale and --consistent exclude each other")
        mode = Consistency.STALE if stale else Consistency.DEFAULT
        if consistent:
            mode = Consistency.CONSISTENT
        return command(*args, read=Read(consistency=mode), **options)

    return run  # type: ignore[return-value]  # the same function with two options more


def _tls_options[F: Callable[..., Any]](command: F) -> F:
    """Add the options that Consul's commands have for HTTPS. `raftreg --help` lists them."""
    for name in _TLS_OPTIONS:
        command = click.option(f"--{name.replace('_', '-')}", name, hidden=True)(command)
    return command


def _tls(options: dict[str, Any]) -> TlsOptions:
    """Remove the options for HTTPS, and return them. They override variables."""
    found = {field: options.pop(name) for name, field in _TLS_OPTIONS.items()}
    given = {field: value for field, value in found.items() if value}
    return msgspec.structs.replace(TlsOptions.from_environment(), **given)


def _token(token: str | None, file: Path | None) -> tuple[str | None, str]:
    """Return the token, or else None and the file to follow. A file on the command line wins."""
    source = click.get_current_context().get_parameter_source("token_file")
    if file is None or (token and source is not ParameterSource.COMMANDLINE):
        return token and token.strip(), ""
    return (None, str(file)) if file.is_file() else (token_in(file), "")
