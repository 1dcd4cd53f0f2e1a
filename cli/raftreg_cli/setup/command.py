"""`raftreg init`, `raftreg join` and `raftreg leave`."""

import functools
import os
import shlex
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from raftreg.client.access import client_file, contexts
from raftreg.client.access.defaults import ADDRESS_VARIABLES, find_target
from raftreg.client.access.tokens import is_half_rotated
from raftreg.config import AgentSettings, Label
from raftreg.config.values import converted
from raftreg.errors import ConfigurationError, Conflict
from raftreg.schema.access.joining import Word, parse_word, read_word
from raftreg.wording import counted
from raftreg_cli.call import with_output
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.output import Output, printable, show
from raftreg_cli.processes import logs, process
from raftreg_cli.setup import join as joining
from raftreg_cli.setup import leave as leaving
from raftreg_cli.setup.host import Host, Summary, directory_option
from raftreg_cli.setup.layout import Layout, Role, explained_files
from raftreg_cli.setup.person import Person
from raftreg_cli.setup.texts import SERVICES, Values, parsed_pairs


def _host_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of `init` and `join`, which get `directory`, `chosen` and `dry_run`."""

    @click.option("--node", help="Name of this host.  [default: the host name up to its first dot]")
    @click.option(
        "--bind",
        metavar="ADDR",
        help="Address at which other hosts reach this one.  [default: found at each start]",
    )
    @click.option(
        "--set",
        "pairs",
        multiple=True,
        metavar="NAME=VALUE",
        help="Another setting, such as dns_port=53 or node_meta.zone=a. Repeatable.",
    )
    @directory_option
    @click.option("--dry-run", is_flag=True, help="Print the files, and change nothing.")
    @with_output
    @functools.wraps(command)
    def run(
        node: str | None,
        bind: str | None,
        pairs: tuple[str, ...],
        **rest: Any,
    ) -> None:
        chosen = parsed_pairs(pairs) | ({"bind": bind} if bind else {})
        if name := node or chosen.get("node"):
            chosen["node"] = converted(name, Label, "--node")
        logs.configure("text", "error")
        with explained_files():
            command(chosen=chosen, **rest)

    return run


def _layout(directory: Path | None, *, writes: bool = True) -> Layout:
    """Return the layout of this host, and let errors name commands as they are typed on it."""
    layout = Layout.of(directory, writes=writes)
    file = client_file.ClientFile(token_file=str(layout.config / Role.AGENT.token_file))
    click.get_current_context().meta["raftreg.target"] = file, True
    return layout


def _host(layout: Layout, role: Role, chosen: Values) -> Host:
    """Return the host, by default with its host name. See `Host.check_options` for the error."""
    Host(layout, role, chosen).check_options()
    node = chosen.get("node") or converted(AgentSettings().node, Label, "--node")
    return Host(layout, role, chosen | {"node": node})


@click.command()
@click.option("--datacenter", help="Name of the datacenter.  [default: dc1]")
@click.option(
    "--restore",
    "backup",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Bootstrap the cluster from a backup, after the loss of its servers.",
)
@click.option(
    "--drill",
    is_flag=True,
    help="Rehearse --restore. The original cluster and its peers notice nothing.",
)
@_host_options
@harmless
def init(
    directory: Path | None,
    chosen: Values,
    datacenter: str | None,
    backup: Path | None,
    drill: bool,
    dry_run: bool,
    output: Output,
) -> None:
    """Make this host the first server of a cluster, with TLS, access control and backups.

    It writes /etc/raftreg, starts the systemd unit, and prints an invitation for `raftreg join`. A
    second run changes nothing.
    """
    from raftreg_cli.setup import found  # noqa: PLC0415  # heavy; not for --help

    if drill and backup is None:
        raise click.UsageError("--drill needs --restore FILE")
    layout = _layout(directory, writes=not dry_run)
    host = _host(layout, Role.SERVER, chosen | ({"datacenter": datacenter} if datacenter else {}))
    if dry_run:
        _show_files(output, found.preview(host, backup))
        return
    with layout.locked():
        word, notes = process.run(found.found(host, backup, drill=drill))
        summary = process.run(host.start(changed=word is not None))
    if word is None:
        _show_host(output, summary, layout)
        return
    summary.invitation = word.text()
    program = "sudo raftreg" if layout.config == client_file.DIRECTORY else "raftreg"
    lines = [
        f"{summary.node} is the first server of {summary.datacenter}"
        f"{f', with the data of {backup}' if backup else ''}. TLS and access control are on.",
        *_how_to_run(summary, layout),
        f"The management token is in {layout.config / host.role.token_file}.",
        *_how_to_browse(host),
        f"One server can't survive a failure. To add two: {program} invite --server --uses 2",
        "To add a host within 24 h, which may then register any service:",
        f"  {program} join {summary.invitation}",
        *notes,
    ]
    show(output, summary, "\n".join(lines))


@click.command()
@click.argument("invitation")
@click.option(
    "--timeout",
    "timeout_s",
    type=Duration(above_zero=True),
    default=f"{joining.TIMEOUT_S:g}s",
    show_default=True,
    help="Timeout for reaching a server.",
)
@click.option(
    "--context", metavar="NAME", help="Name of a person's context.  [default: the datacenter]"
)
@_host_options
@harmless
def join(
    directory: Path | None,
    chosen: Values,
    invitation: str,
    context: str | None,
    timeout_s: float,
    dry_run: bool,
    output: Output,
) -> None:
    """Join this host to a cluster, as the agent or server that INVITATION is for.

    `raftreg invite` prints an invitation. With `-` it is read from stdin, which keeps it out of the
    process list. The command writes /etc/raftreg, starts the systemd unit, and waits until the host
    works. A second run changes nothing, unless the host has lost its tokens.

    An invitation for a person needs no root, and makes a context below ~/.config/raftreg. Only the
    first one becomes current by itself; see `raftreg context`.
    """
    is_piped = invitation == "-"
    word = read_word(sys.stdin.buffer, "stdin") if is_piped else parse_word(invitation)
    joining.refuse_datacenter(word)
    if context is not None and (directory or not word.user):
        raise click.UsageError("--context is for people, and excludes --dir and RAFTREG_DIR")
    if word.user:
        if chosen:
            raise click.UsageError("--node, --bind and --set are for hosts, not for people")
        person = Person(directory) if directory else Person.invited(word, context)
        _join_person(person, word, timeout_s, output, dry_run=dry_run)
        return
    layout = _layout(directory, writes=not dry_run)
    host = _host(layout, Role.SERVER if word.server else Role.AGENT, chosen)
    if dry_run:
        _show_files(output, process.run(joining.preview(host, word, timeout_s)))
        return
    with layout.locked():
        was_set_up = host.is_set_up
        changed = process.run(joining.join(host, word, timeout_s))
        if changed and was_set_up:
            click.echo("This host has new tokens. Its grants have ended: repeat them.", err=True)
        _show_host(output, process.run(host.start(changed=changed)), layout)


def _join_person(
    person: Person, word: Word, timeout_s: float, output: Output, *, dry_run: bool
) -> None:
    if dry_run:
        _show_files(output, process.run(person.preview(word, timeout_s)))
        return
    datacenter, place = process.run(person.join(word, timeout_s)).datacenter, person.directory
    if not person.name:
        usage = _how_to_find(place)
    elif person.name == _current_name():
        usage = f"Commands and Python clients of this user now call it, as context {person.name}."
    else:
        usage = f"Its context is not the current one. Select it: raftreg context use {person.name}"
    shape = {"user": word.user, "datacenter": datacenter, "dir": str(place), "context": person.name}
    show(
        output,
        shape,
        f"{printable(word.user)} has joined {datacenter}. The files are in {place}.\n{usage}",
    )


def _current_name() -> str:
    """Return the name of the context that commands use; "" if they use none, or are refused."""
    with suppress(ConfigurationError):
        return found.name if (found := find_target(is_command=True).context) else ""
    return ""


@click.command()
@click.option(
    "--force",
    is_flag=True,
    help="Do not contact the servers: only stop the process, and clean up this host.",
)
@directory_option
@harmless
@with_output
def leave(force: bool, directory: Path | None, output: Output) -> None:
    """Remove this host from its cluster, and revoke its tokens.

    A server also leaves Raft, unless the others would lose their quorum. Its data is moved aside,
    and service definitions stay. A copy of a host is only cleaned up. A person who has joined gives
    up the token of the current context instead.
    """
    is_typed = (
        click.get_current_context().get_parameter_source("directory") is ParameterSource.COMMANDLINE
    )
    current = None if is_typed else contexts.current()
    if current and not current.directory:
        raise ConfigurationError("the current context is dev, which can't be left: select another")
    place = current.directory if current else directory
    if current and current.file().is_of_person and any(map(os.environ.get, ADDRESS_VARIABLES)):
        _require_same_cluster(current.name)
    own = Path(client_file.read_client_file(place).token_file)
    if not force and is_half_rotated(own):  # the valid secret may be the one that is not sent
        raise Conflict(
            "a rotation of the token was interrupted: first run `raftreg token rotate` again, or "
            "leave without a revocation by --force"
        )
    if place and (person := Person(place)).has_joined:
        process.run(person.leave(force=force))
        fate, name = "still valid" if force else "revoked", person.name or person.directory
        text = f"You have left {name}. Your token is {fate}, and its files are deleted."
        show(output, {"changed": True, "context": person.name}, text)
        return
    if current and place != client_file.host_directory():
        raise ConfigurationError(f"`raftreg join` did not write the files in {place}: delete them")
    layout = _layout(directory)
    if not layout.claimed:
        text = f"Nothing to do: no host was set up in {layout.config} by `raftreg init` or `join`."
        show(output, {"changed": False}, text)
        return
    with layout.locked():
        left = process.run(leaving.leave(layout, force=force))
    show(output, {"changed": True, "node": left.node, "data": str(left.data)}, left.text())


def _require_same_cluster(context: str) -> None:
    """Raise `ConfigurationError` if a variable leads commands away from the current context."""
    if find_target(is_command=True).context is None:
        name = next(filter(os.environ.get, ADDRESS_VARIABLES))
        raise ConfigurationError(f"{name} names another cluster than context {context}: unset it")


def _show_files(output: Output, files: dict[str, str]) -> None:
    text = "\n".join(f"==> {path} <==\n{content}" for path, content in files.items())
    show(output, files, text.rstrip() or "This host is set up: no file would change.")


def _show_host(output: Output, summary: Summary, layout: Layout) -> None:
    verb = "has joined" if summary.changed else "already belongs to"
    role = " as a server" if summary.role is Role.SERVER else ""
    sizes = f": {counted(summary.servers, 'server')}, {counted(summary.hosts, 'host')}"
    lines = [f"{summary.node} {verb} {summary.datacenter}{role}{'' if summary.run else sizes}."]
    if summary.role is Role.SERVER and summary.servers == 2:
        lines.append("Two servers can't survive a failure: add a third one.")
    if summary.role is Role.AGENT and summary.changed:
        lines.append(f"Definitions of its services go into {layout.config / SERVICES}.")
    show(output, summary, "\n".join((*lines, *_how_to_run(summary, layout))))


def _how_to_run(summary: Summary, layout: Layout) -> list[str]:
    ports = f"{', '.join(summary.ports)} (sidecars), and those of your services"
    lines = [f"In a firewall, open the TCP ports {ports}."] if summary.changed else []
    lines += [f"Start it: {summary.run}"] if summary.run else []
    if layout.config != client_file.DIRECTORY:
        lines.append(_how_to_find(layout.config))
    return lines


def _how_to_find(directory: Path) -> str:
    variable = f"{client_file.DIRECTORY_VARIABLE}={shlex.quote(str(directory))}"
    return f"Let commands find it: export {variable}"


def _how_to_browse(host: Host) -> list[str]:
    settings = host.settings()
    tunnel = f"ssh -N -L 8500:{settings.local_http} {settings.address}"
    line = f"Web page: http://127.0.0.1:8500/ui/ on your laptop, after {tunnel}"
    return [line] if settings.http_hosts else []
