"""Collects all facts: from the running process, from the other servers, and from this host."""

import asyncio
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import psutil

from raftreg.client.retry import base_url
from raftreg.client.tls import ClientTls
from raftreg.config import AgentSettings, ServerSettings, is_loopback, reachable
from raftreg.errors import RaftregError, Unreachable
from raftreg.model import SERVER_SERVICE
from raftreg.problems import Problem
from raftreg.problems.json import ProblemsJson
from raftreg.schema.servers import HTTP_META
from raftreg.server.cluster.members import Member
from raftreg_cli.call import CONNECT_S_MAX, Call
from raftreg_cli.config.by_call import passed_as_tcp
from raftreg_cli.doctor import host, remote
from raftreg_cli.doctor.acl import access_of
from raftreg_cli.doctor.datacenters import other_datacenters
from raftreg_cli.doctor.facts import (
    NO_LIST,
    Access,
    Clock,
    Disk,
    Facts,
    File,
    Listener,
    NameLookup,
    Process,
    SettingsFile,
    Unknown,
)
from raftreg_cli.doctor.published import misplaced
from raftreg_cli.doctor.remote import Dns, Report
from raftreg_cli.listener import check_listener
from raftreg_cli.setup import systemd
from raftreg_cli.status.command import servers
from raftreg_cli.status.host import host_report, waits_for_servers
from raftreg_cli.status.listing import cluster_problems

_NO_SETTINGS: Final = Unknown("name the settings file with --config")
_NO_SERVER: Final = Unknown("no server can check the token")
_LOOPBACK: Final = "127.0.0.1"


async def collect(call: Call, settings: SettingsFile | None, tls: ClientTls) -> Facts:
    """Collect all facts about the host that the command was pointed at.

    Args:
        call: Context of the command.
        settings: The settings of this host; None if no file was named.
        tls: TLS of the call's client.

    Raises:
        Unreachable: No process answers, and there are no settings to check.
    """
    try:
        await check_listener(call.addresses, CONNECT_S_MAX, tls)
    except Unreachable as error:
        if settings is None:
            raise
        return _offline(settings, Unknown(error.message), call.client.clock.wall())
    own = await host_report(call.client)
    is_closed = own is not None and waits_for_servers(own)
    is_cut_off = is_closed or (own is not None and own.has("no_server"))
    report = remote.nothing(_NO_SERVER.reason) if is_closed else await remote.ask(call.client)
    members = () if is_cut_off else await servers(call)
    url = call.client.last_good or base_url(call.addresses[0])
    others = await _ask_others(call, report, members)
    away = None if _is_here(url) else Unknown(f"run the command on {urlsplit(url).hostname}")
    directory = _data_dir(settings, away or report.process)
    datacenters, targets = ((), ()) if is_cut_off else await other_datacenters(call, away=away)
    return Facts(
        now_s=call.client.clock.wall(),
        process=report.process,
        problems=_problems(own, report),
        listing=NO_LIST if is_cut_off else await cluster_problems(call.client) or NO_LIST,
        settings=settings or _NO_SETTINGS,
        access=_NO_SERVER if is_cut_off else await access_of(call.client),
        misplaced=() if away or is_closed else await misplaced(call.client),
        stopping_units=() if away else await asyncio.to_thread(_stopping_units),
        passed_as_tcp=() if is_cut_off else await passed_as_tcp(call),
        datacenters=datacenters,
        remote_services=targets,
        servers=members or Unknown("no server answers, or the token lacks operator:read"),
        others=tuple(each.process for each in others),
        clocks=_clocks([report, *others]),
        disk=_disk(directory, report),
        named_files=host.named_files(settings) if settings else _NO_SETTINGS,
        data_files=_data_files(directory),
        certificates=host.certificates(settings) if settings else _NO_SETTINGS,
        names=away or await _names(report.dns),
    )


def _stopping_units() -> tuple[str, ...]:
    names = systemd.units_without_restart_signal()
    return tuple(str(systemd.shipped(f"systemd/{name}")) for name in names)


def _problems(found: ProblemsJson | None, report: Report) -> tuple[Problem, ...] | Unknown:
    """Return the problems that the process lists, if it lists any or the list is complete."""
    if found is not None and (found.problems or found.complete):
        return found.problems
    if isinstance(report.process, Unknown):
        return report.process
    return Unknown("the process did not list its problems")


def _offline(settings: SettingsFile, missing: Unknown, now_s: float) -> Facts:
    """Return the facts about a host whose process does not run."""
    found = settings.settings
    directory = _data_dir(settings, Unknown("the settings can't be used"))
    return Facts(
        now_s=now_s,
        process=missing if found is None else _process_of(found),
        problems=missing,
        listing=missing,
        settings=settings,
        access=_access_of(found) or missing,
        servers=missing,
        others=(missing,),
        clocks=missing,
        disk=directory if isinstance(directory, Unknown) else host.disk_of(directory),
        named_files=host.named_files(settings),
        data_files=_data_files(directory),
        certificates=host.certificates(settings),
        names=missing,
    )


def _access_of(settings: ServerSettings | AgentSettings | None) -> Access | None:
    """Return the state of access control that a server's settings ask for; None if they don't."""
    if not isinstance(settings, ServerSettings) or settings.acl.enabled:
        return None
    return Access(mode="off")


def _process_of(settings: ServerSettings | AgentSettings) -> Process:
    """Describe the process that would start with these settings."""
    return Process(
        node=settings.node,
        is_server=isinstance(settings, ServerSettings),
        http=tuple(
            Listener(scheme, address, port)
            for scheme, addresses, port in (
                ("http", settings.http_hosts, settings.http_port),
                ("https", settings.https_hosts, settings.https_port),
            )
            for address in addresses
        ),
        data_dir=settings.data_dir,
        zone=settings.node_meta.get("zone", ""),
    )


async def _ask_others(call: Call, report: Report, members: Sequence[Member]) -> list[Report]:
    """Ask the other servers about themselves.

    Args:
        call: Context of the command.
        report: Report of the process that the command was pointed at.
        members: All servers. Those that do not answer the leader are left out.
    """
    own = report.process.node if isinstance(report.process, Process) else ""
    names = [member.name for member in members if member.alive and member.name != own]
    if not names:
        return []
    try:
        rows = await call.get(f"/v1/catalog/service/{SERVER_SERVICE}", stale="")
    except RaftregError as error:
        return [remote.nothing(error.message) for _ in names]
    addresses = {row["Node"]: (row["ServiceMeta"] or {}).get(HTTP_META, "") for row in rows}
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(_ask(call, name, addresses.get(name, ""))) for name in names]
    return [task.result() for task in tasks]


async def _ask(call: Call, name: str, address: str) -> Report:
    """Ask a server at its registered address, which may be valid on its own host only."""
    if not address:
        return remote.nothing(f"the HTTP address of {name} is unknown")
    async with call.connect([address]) as client:
        report = await remote.ask(client)
    if isinstance(report.process, Process) and report.process.node != name:
        return remote.nothing(f"the API of {name} can't be reached from here")
    return report


def _clocks(reports: Iterable[Report]) -> tuple[Clock, ...]:
    return tuple(
        Clock(each.process.node, each.clock_ahead_s)
        for each in reports
        if isinstance(each.process, Process) and each.clock_ahead_s is not None
    )


def _data_dir(settings: SettingsFile | None, process: Process | Unknown) -> Path | Unknown:
    """Return the data directory in the settings, or else that of a process of this host."""
    if settings is not None and settings.settings is not None:
        return Path(settings.settings.data_dir)
    if isinstance(process, Unknown):
        return process
    return Path(process.data_dir) if process.data_dir else Unknown("")


def _disk(directory: Path | Unknown, report: Report) -> Disk | Unknown:
    """Return the disk of a directory of this host; without the directory, what the process says."""
    if isinstance(directory, Unknown) or not directory.exists():
        return report.disk
    return host.disk_of(directory)


def _data_files(directory: Path | Unknown) -> tuple[File, ...] | Unknown:
    return directory if isinstance(directory, Unknown) else host.data_files(directory)


async def _names(listener: Dns | Unknown) -> NameLookup | Unknown:
    """Look up a name of the registry; nothing is reported if DNS is off."""
    if isinstance(listener, Unknown):
        return listener
    if listener.port <= 0:
        return Unknown("")
    return await host.look_up(reachable(listener.host), listener.port, listener.domain)


def _is_here(url: str) -> bool:
    """Return whether a URL names this host."""
    name = urlsplit(url).hostname or _LOOPBACK  # a Unix socket has none
    own = {each.address for entries in psutil.net_if_addrs().values() for each in entries}
    return is_loopback(name) or name in own
