"""`raftreg tls ca rotate`, `status` and `update`: the CAs of a cluster from `raftreg init`."""

import os
from pathlib import Path
from typing import Final

import click

from raftreg.client.access.client_file import read_client_file
from raftreg.config.authority import AUTHORITY_FILE_BYTES_MAX, HTTPS_CA, RAFT_CA
from raftreg.config.text_files import read_plain_pem
from raftreg.errors import ConfigurationError
from raftreg.runtime.durable import replacing
from raftreg.schema.access.authority import HISTORY_PATH, Authority
from raftreg.tls.fingerprints import fingerprints
from raftreg.tls.rotation import rotation_of
from raftreg.tls.succession import followed
from raftreg_cli.call import Call, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.tls import rotation

_NAMES_SHOWN_MAX: Final = 20


@click.command()
@click.option(
    "--wait",
    "wait_s",
    type=Duration(bare=True),
    default="30s",
    show_default=True,
    help="Longest wait for running agents to follow.",
)
@harmless
@with_client
async def rotate(call: Call, wait_s: float) -> None:
    """Replace the CAs of HTTPS and Raft on all servers. Run it with sudo on one of them.

    Nothing restarts, and agents follow by themselves. All servers must be up. After a failure, run
    it again: it resumes.
    """
    if not await rotation.rotate(call):
        click.echo(
            "This has finished an earlier rotation. If a server or a backup was lost since that "
            "began, rotate once more.",
            err=True,
        )
    _show(call, await rotation.wait_for_agents(call, wait_s))


@click.command()
@with_client
async def status(call: Call) -> int:
    """Show the CAs of the servers, and the agents that may still trust a former one.

    Exit code 1 if there is such an agent, or if a rotation is unfinished.
    """
    return 0 if _show(call, await rotation.read_servers(call)) else 1


@click.command()
@click.argument("file", type=click.Path(path_type=Path), required=False)
@harmless
@with_client
async def update(call: Call, file: Path | None) -> None:
    """Replace a former CA of the servers in FILE by the present one.

    FILE is by default the ca.pem that `raftreg join` wrote. With a former CA, clients still verify
    the servers, but also anybody who has that CA's key.
    """
    if not (name := file or (call.file or read_client_file()).ca_file):
        raise click.UsageError("this host has not joined a cluster: name the FILE")
    history = await call.client.request(
        "GET", HISTORY_PATH, body_bytes_max=AUTHORITY_FILE_BYTES_MAX
    )
    trusted = read_plain_pem(Path(name))
    new = followed(trusted, history.body)
    if changed := new != trusted:
        _replace(Path(name), new)
    text = f"{name} now has the CA {fingerprints(new)[-1]}." if changed else ""
    call.show({"file": str(name), "changed": changed}, text or f"{name} has no former CA.")


def _replace(path: Path, cas: bytes) -> None:
    """Write a file of CAs, which everybody may read."""
    try:
        with replacing(path.resolve()) as file:
            file.write(cas)
            os.fchmod(file.fileno(), 0o644)
    except OSError as error:
        remedy = "; run this command with sudo" if isinstance(error, PermissionError) else ""
        raise ConfigurationError(f"can't write {path}: {error.strerror}{remedy}") from None


def _show(call: Call, servers: list[Authority]) -> bool:
    """Print the state of the CAs; return whether all hosts have only the present ones."""
    files, hosts = servers[0].files, servers[0].hosts
    https, raft = (fingerprints(files.get(name, b"")) for name in (HTTPS_CA, RAFT_CA))
    if not (https and raft):
        raise ConfigurationError(servers[0].obstacle)
    is_finished = all(rotation_of(each.files).is_finished for each in servers)
    lagging = rotation.lagging(servers) if rotation_of(files).former else {}
    lines = [
        f"The servers have the CA {https[-1]} for HTTPS, and {raft[-1]} for Raft.",
        f"{len(hosts) - len(lagging)} of {len(hosts)} agents trust no former CA.",
    ]
    for alive, text in (
        (False, "Down, and will follow when started"),
        (True, "Running, but not known to have followed"),
    ):
        if names := [name for name in lagging if lagging[name] is alive]:
            more = ", …" if len(names) > _NAMES_SHOWN_MAX else ""
            lines.append(f"{text}: {', '.join(names[:_NAMES_SHOWN_MAX])}{more}")
    if not is_finished:
        lines = ["A rotation is unfinished: run `sudo raftreg tls ca rotate`."]
    data = {"https": https, "raft": raft, "finished": is_finished, "lagging": list(lagging)}
    call.show(data, "\n".join(lines))
    return is_finished and not lagging
