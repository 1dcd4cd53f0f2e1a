"""`raftreg status`: state of the cluster, with its problems first."""

import asyncio
from collections.abc import Collection, Coroutine, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from raftreg.client import records
from raftreg.client.access.remedies import with_sudo
from raftreg.client.history.records import HistoryStatus
from raftreg.client.http import FILTERED_HEADER, Response
from raftreg.client.options import flag
from raftreg.config.addresses import is_loopback
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.errors import Forbidden, NoLeader, RaftregError
from raftreg.model import CLUSTER_META, KUBERNETES_TIMES, OUTSIDE_NODE_PREFIX, SERF_HEALTH
from raftreg.problems.comparisons import ages_s
from raftreg.problems.json import ProblemListJson, ProblemsJson
from raftreg.server.catalog.problems import FailingCheck, short_output
from raftreg.server.cluster.members import Member, members_of
from raftreg_cli.call import Call, with_client
from raftreg_cli.history.reading import status_text
from raftreg_cli.output import coloured, printable
from raftreg_cli.status import report as status_report
from raftreg_cli.status.host import host_report, waits_for_servers
from raftreg_cli.status.listing import read_problems
from raftreg_cli.status.observation import Observation
from raftreg_cli.status.problems import exit_code

if TYPE_CHECKING:
    from raftreg.schema.datacenters import DatacenterJson

_HEALTH: Final = "/v1/operator/autopilot/health"
#: Time limit for one part of the output, so that the others are still shown.
_PART_S_MAX: Final = 3.0
_HEAD_START_S: Final = 0.05
_WORST_FIRST: Final = {"critical": 0, "warning": 1}
_MONTHS: Final = "JanFebMarAprMayJunJulAugSepOctNovDec"


@click.command()
@with_client
async def status(call: Call) -> int:
    """Show the problems of the cluster with their remedies, then leader, servers and hosts.

    Works with a server or an agent, also without a leader. Exit code 0 without problems, 1 with
    problems or until a restart has settled, 6 without a leader. Parts that the token may not read
    are named as unknown.
    """
    seen = await _observe(call)
    code = exit_code(seen)
    verdict, *rest = (printable(with_sudo(line, call.file)) for line in status_report.lines(seen))
    if coloured():
        verdict = click.style(verdict, fg="red" if code else "green", bold=True)
    name = call.context.name if call.context else None
    rest += [printable(f"Context   {name}")] if name else []
    call.show(status_report.shape(seen) | {"context": name}, "\n".join((verdict, *rest)))
    return code


async def _observe(call: Call) -> Observation:
    """Ask for the state; only for the host's problems if the token can't be checked.

    Raises:
        RaftregError: The host does not describe itself, and has no problem that explains it.
    """
    report = await host_report(call.client)
    if report is None:
        return await _observe_all(call, await call.client.agent.self(), None)
    if waits_for_servers(report):
        return _only_problems(report, NoLeader(), "")
    try:
        own = await call.client.agent.self()
    except RaftregError as error:
        if isinstance(error, Forbidden) and await _reads_all_nodes(call):
            known = {"Config": {"NodeName": report.node, "Server": report.server}}
            return msgspec.structs.replace(await _observe_all(call, known, report), hides_host=True)
        if all(problem.warning for problem in report.problems):
            raise
        return _only_problems(report, error, _json(await _get(call, "/v1/status/leader"), ""))
    if not report.complete:  # the token has reached the process meanwhile
        report = await host_report(call.client)
    return await _observe_all(call, own, report)


async def _reads_all_nodes(call: Call) -> bool:
    response = await _get(call, "/v1/catalog/nodes", stale=True)
    return bool(response and response.json() and FILTERED_HEADER not in response.headers)


def _only_problems(report: ProblemsJson, error: RaftregError, leader_address: str) -> Observation:
    """Return the state of a host that tells only what needs no permission, because of `error`."""
    return Observation(
        asked=report.node,
        is_server=report.server,
        leader_address=leader_address,
        own_problems=report.problems,
        failure_code=error.exit_code,
    )


async def _observe_all(
    call: Call, own: Mapping[str, Any], report: ProblemsJson | None
) -> Observation:
    """Request all other parts; a part that fails is left empty.

    Args:
        call: Context of the command.
        own: Response of `/v1/agent/self`.
        report: Problems of that host; None if it did not answer.
    """
    async with asyncio.TaskGroup() as group:
        tasks = [
            await _begun(group, _get(call, path, stale=stale))
            for path, stale in (
                ("/v1/status/leader", False),
                ("/v1/catalog/nodes", True),
                ("/v1/catalog/services", True),
                ("/v1/health/state/critical", True),
                ("/v1/health/state/warning", True),
            )
        ]
        members = await _begun(group, servers(call))
        own_host = await _begun(group, _host(call))
        history = await _begun(group, _history(call))
        datacenters = await _begun(group, _datacenters(call))
        problems = await _begun(group, _listing(call))
    listing, is_answered = problems.result()
    leader, nodes, names, critical, warning = (task.result() for task in tasks)
    host, here_s = own_host.result()
    rows = [*_json(critical, []), *_json(warning, [])]
    hosts = [row for row in _json(nodes, []) if not _is_outside(row)]
    known = own["Config"]
    ahead_s, clock_of = _clock(host, here_s, leader)
    silent = tuple(row["Node"] for row in rows if row["CheckID"] == SERF_HEALTH)
    return Observation(
        asked=str(known.get("NodeName", "")),
        is_server=bool(known.get("Server")),
        version=str((own.get("Stats") or {}).get("raftreg", {}).get("version", "")),
        servers=tuple(_with_lease(server, silent) for server in members.result()),
        leader_address=_json(leader, ""),
        own_problems=() if report is None else report.problems,
        lacks_lists=None in (report, nodes, names, critical, warning) or not is_answered,
        listing=listing,
        hosts=len(hosts),
        silent_hosts=silent,
        loopback_hosts=tuple(row["Node"] for row in hosts if is_loopback(row["Address"])),
        services=len(_json(names, {})),
        checks=_failing(rows),
        maintenance=tuple(_subject(row) for row in rows if is_maintenance(row["CheckID"])),
        registrars=await _registrars(call, hosts),
        age_s=0.0 if nodes is None else nodes.age_s,
        disk_free=_disk_free(host),
        clock_ahead_s=ahead_s,
        clock_of=clock_of,
        history=history.result(),
        history_text=status_text(history.result()),
        datacenters=datacenters.result(),
    )


async def _listing(call: Call) -> tuple[ProblemListJson | None, bool]:
    """Return the list of problems if there is one, and whether the request was answered."""
    try:
        return await read_problems(call.client), True
    except RaftregError:
        return None, False


async def _history(call: Call) -> HistoryStatus | None:
    """Return the state of a server's history; None after an error."""
    with suppress(RaftregError, TimeoutError):
        async with asyncio.timeout(_PART_S_MAX):
            return await call.client.history.status()
    return None


async def _datacenters(call: Call) -> tuple[DatacenterJson, ...]:
    """Return the other datacenters; none after an error."""
    response = await _get(call, "/v1/datacenters")
    if response is None or not _json(response, {}).get("Datacenters"):
        return ()
    from raftreg.schema.datacenters import DatacentersJson  # noqa: PLC0415  # heavy

    found: DatacentersJson = response.json(DatacentersJson)
    return found.datacenters


def _is_outside(node: Mapping[str, Any]) -> bool:
    """Return whether a node is that of an outside service, and so no host of the cluster."""
    return node["Node"].startswith(OUTSIDE_NODE_PREFIX) and not node.get("ID")


async def _registrars(call: Call, hosts: list[dict[str, Any]]) -> dict[str, float | None]:
    """Return the age of the last comparison for the node of each Kubernetes registrar."""
    nodes = [row["Node"] for row in hosts if CLUSTER_META in (row.get("Meta") or {})]
    path = f"/v1/kv/{KUBERNETES_TIMES}"
    response = await _get(call, path, stale=True, recurse="") if nodes else None
    rows = [] if response is None else records.kv_entries(response)
    ages = ages_s(rows, KUBERNETES_TIMES, call.client.clock.wall())
    return {node: ages.get(node) for node in nodes}


async def _begun[T](group: asyncio.TaskGroup, part: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a part and give it a moment: quick parts share a connection, slow ones overlap."""
    task = group.create_task(part)
    await asyncio.wait([task], timeout=_HEAD_START_S)
    return task


async def servers(call: Call) -> tuple[Member, ...]:
    """Return the servers as seen by the leader, or by any server when there is no leader.

    The result is empty when no server answers.
    """
    leader = await _get(call, "/v1/status/leader")
    if leader is None:
        return ()
    health = await _get(call, _HEALTH) if _json(leader, "") else None
    if health is None:
        health = await _get(call, _HEALTH, stale=True)
    return members_of(_json(health, {}))


async def _get(call: Call, path: str, *, stale: bool = False, **params: str) -> Response | None:
    """Return a response with data; None after an error. Unhealthy servers are no error."""
    try:
        response = await call.client.request(
            "GET",
            path,
            params={"stale": flag(stale), **params},
            accept=(200, 429) if path == _HEALTH else (200,),
            deadline_s=min(call.client.timeout_s, _PART_S_MAX),
        )
    except RaftregError:
        return None
    # 429 is the health of an unhealthy cluster, or the refusal of a busy server.
    return response if response.status == 200 or b'"Servers"' in response.body else None


async def _host(call: Call) -> tuple[Mapping[str, Any], float]:
    """Return the description of the server's or agent's host, and the time here at that moment."""
    response = await _get(call, "/v1/agent/host")
    return _json(response, {}), call.client.clock.wall()


def _json(response: Response | None, otherwise: Any) -> Any:
    return otherwise if response is None else response.json() or otherwise


def _with_lease(server: Member, silent_hosts: Collection[str]) -> Member:
    """Return the server, marked as dead if its contact is unknown and its lease has ended."""
    if server.contact_s is not None or server.name not in silent_hosts:
        return server
    return msgspec.structs.replace(server, alive=False)


def _failing(rows: list[dict[str, Any]]) -> tuple[FailingCheck, ...]:
    """Return the failing checks, without leases and maintenance."""
    found = [
        FailingCheck(
            status=row["Status"],
            host=row["Node"],
            instance=row["ServiceID"],
            service=row.get("ServiceName", ""),
            name=row["Name"] or row["CheckID"],
            output=short_output(row["Output"]),
        )
        for row in rows
        if row["CheckID"] != SERF_HEALTH and not is_maintenance(row["CheckID"])
    ]
    return tuple(sorted(found, key=lambda check: (_WORST_FIRST.get(check.status, 2), check.host)))


def _subject(row: Mapping[str, Any]) -> str:
    """Name the instance or host that a check belongs to."""
    return f"{row['ServiceID']} on {row['Node']}" if row["ServiceID"] else f"host {row['Node']}"


def _disk_free(host: Mapping[str, Any]) -> float | None:
    """Return the free share of the host's disk; None if it is unknown."""
    disk = host.get("Disk") or {}
    return 1 - disk["usedPercent"] / 100 if "usedPercent" in disk else None


def _clock(
    host: Mapping[str, Any], here_s: float, response: Response | None
) -> tuple[float | None, str]:
    """Return the largest clock difference of the queried host in seconds, and the other clock.

    Args:
        host: Description of the host, with its time.
        here_s: Time of this host at the same moment.
        response: Response of a server at about that moment; its `Date` is the server's time.
    """
    if not host.get("CollectionTime"):
        return None, ""
    others = {"this host's": here_s}
    with suppress(KeyError, ValueError):
        others["the servers'"] = _time_s(response.headers["Date"] if response else "")
    ahead = {whose: host["CollectionTime"] / 1e9 - time_s for whose, time_s in others.items()}
    whose = max(ahead, key=lambda clock: abs(ahead[clock]))
    return ahead[whose], whose


def _time_s(date: str) -> float:
    """Convert a `Date` header (RFC 9110, section 5.6.7); `email.utils` is slow to import.

    Raises:
        ValueError: It has another form.
    """
    _, day, month, year, time, _ = date.split()
    text = f"{year}-{_MONTHS.index(month) // 3 + 1:02}-{day}T{time}"
    return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()
