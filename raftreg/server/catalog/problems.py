"""Problems of hosts, checks and registrars in the catalog. Pure.

Commands run these rules themselves while no leader can, so this module imports little.
"""

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Final

import msgspec

from raftreg.client.liveness.program_check import STOPPING
from raftreg.config.addresses import is_loopback
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.model import (
    CLUSTER_META,
    KUBERNETES_TIMES,
    SERF_HEALTH,
    SIDECAR_CHECK_PREFIX,
    SIDECAR_STOPPED,
    Check,
    Status,
)
from raftreg.problems import OPERATOR, SETTLE_S, Found, Problem
from raftreg.problems.comparisons import ages_s
from raftreg.server.cluster.members import Member
from raftreg.wording import duration_text

if TYPE_CHECKING:
    from raftreg.core.state import State

#: A Kubernetes registrar compares every 10 s, and another replica takes over within 30 s.
COMPARED_S_MAX: Final = 60.0
#: More silent hosts share one problem.
HOSTS_NAMED_MAX: Final = 5
#: More failing instances of a service share one problem.
INSTANCES_NAMED_MAX: Final = 2
_OF_HOST: Final = " It belongs to no instance, so it takes out all instances of that host."
_OUTPUT_CHARS_MAX: Final = 100


class FailingCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A check that is not passing; `instance` and `service` are "" for a check of a host."""

    status: str
    host: str
    instance: str
    name: str
    output: str
    service: str = ""

    def __str__(self) -> str:
        where = f"{self.instance} on {self.host}" if self.instance else f"host {self.host}"
        reason = f": {self.output}" if self.output else ""
        return f"{where} is {self.status} ({self.name}){reason}"


def short_output(output: str) -> str:
    """Return the start of a check's output on one line. A cut is after a word, and marked."""
    line = " ".join(output[: 10 * _OUTPUT_CHARS_MAX].split())
    if len(line) <= _OUTPUT_CHARS_MAX:
        return line
    words = line[:_OUTPUT_CHARS_MAX].rpartition(" ")[0]
    return (words if len(words) > _OUTPUT_CHARS_MAX // 2 else line[: _OUTPUT_CHARS_MAX - 1]) + "…"


def catalog_problems(state: State, servers: Sequence[Member], wall_s: float) -> Found:
    """Run all rules of this module on a state with a frozen catalog."""
    nodes = state.catalog.nodes
    yield from _of_checks(state, servers)
    for key in state.kv.under(KUBERNETES_TIMES):
        yield None
        host = nodes.get(key.key.removeprefix(KUBERNETES_TIMES))
        if host is not None and CLUSTER_META in host.meta:
            yield from stopped_registrars(ages_s([key], KUBERNETES_TIMES, wall_s))
    # Parsing all addresses would take too long.
    likely = (
        each for each in nodes.values() if each.address.startswith(("127.", ":", "localhost"))
    )
    yield from loopback_hosts((each.name for each in likely if is_loopback(each.address)), servers)


def _of_checks(state: State, servers: Sequence[Member]) -> Found:
    """Yield silent hosts, and the failing checks of all that is not silent or out on purpose."""
    from raftreg.core.drains import host_drain  # noqa: PLC0415  # not for commands

    silent, checks, sidecars, excused = [], [], [], set()
    statuses = (Status.CRITICAL, Status.WARNING)
    for row in chain.from_iterable(map(state.catalog.checks_by_state, statuses)):
        yield None
        if row.check_id == SERF_HEALTH and host_drain(state.config, row.node) is None:
            silent.append(row.node)
        if row.check_id == SERF_HEALTH or _is_intended(row):
            excused.add((row.node, row.service_id))
        elif _follows_its_instance(state, row):
            continue
        elif row.check_id.startswith(SIDECAR_CHECK_PREFIX) and row.output.startswith("TTL expired"):
            sidecars.append(row)
        else:
            checks.append(
                FailingCheck(
                    status=row.status.value,
                    host=row.node,
                    instance=row.service_id,
                    service=row.service_name,
                    name=row.name or row.check_id,
                    output=short_output(row.output),
                )
            )
    yield from _all_silent(state, set(silent), servers)
    yield from silent_hosts(silent, servers)
    for row in sidecars:
        yield None if (row.node, "") in excused else _silent_sidecar(state, row)
    yield from failing_checks(
        each for each in checks if excused.isdisjoint([(each.host, ""), (each.host, each.instance)])
    )


def _is_intended(check: Check) -> bool:
    """Return whether a check fails because of maintenance, or of an orderly stop."""
    is_stop = check.name == SIDECAR_STOPPED or check.output.endswith(STOPPING)
    return is_maintenance(check.check_id) or (is_stop and bool(check.service_id))


def _all_silent(state: State, silent: set[str], servers: Sequence[Member]) -> Iterator[Problem]:
    """Yield a problem if several agents are silent, and none is left."""
    catalog, names = state.catalog, {server.name for server in servers}
    leases = (catalog.check(name, SERF_HEALTH) for name in catalog.nodes if name not in names)
    if len(silent - names) > 1 and all(it.status is Status.CRITICAL for it in leases if it):
        yield Problem(
            "agents_cut_off",
            "All agents are silent: the servers get no renewal of any lease.",
            "`raftreg status` on an agent shows its error.",
            reads=(OPERATOR, ("node", "")),
            after_s=SETTLE_S,
        )


def _follows_its_instance(state: State, check: Check) -> bool:
    """Return whether a check is that of a sidecar whose instance is critical or deregistered."""
    catalog, node = state.catalog, check.node
    row = catalog.service(node, check.service_id)
    if row is None or not (named := row.proxy.get("DestinationServiceID")):
        return False
    if catalog.service(node, named) is None:
        return True
    return any(each.status is Status.CRITICAL for each in catalog.checks_of_instance(node, named))


def _silent_sidecar(state: State, check: Check) -> Problem:
    row = state.catalog.service(check.node, check.service_id)
    service = str((row and row.proxy.get("DestinationServiceName")) or check.service_name)
    return Problem(
        "sidecar_silent",
        f"The sidecar of {service} on {check.node} no longer reports to its agent. Callers avoid "
        "this instance.",
        "Read the log of that sidecar.",
        subject=f"service {service}",
        part=f"{check.node}/{check.service_id}",
        reads=(("node", check.node), ("service", service), ("service", check.service_name)),
        settles=True,
    )


def silent_hosts(silent: Iterable[str], servers: Iterable[Member]) -> Iterator[Problem]:
    """Yield the hosts whose lease has ended. Dead servers are reported as servers instead."""
    dead = {server.name for server in servers if not server.alive}
    hosts = [host for host in silent if host not in dead]
    if len(hosts) > HOSTS_NAMED_MAX:
        yield Problem(
            "host_silent",
            f"{len(hosts)} hosts are silent ({', '.join(hosts[:HOSTS_NAMED_MAX])}, …): their "
            "services are not found.",
            "`raftreg health --state critical` lists them.",
            reads=(("node", ""),),
            settles=True,
        )
        return
    for host in hosts:
        yield Problem(
            "host_silent",
            f"Host {host} is silent: its services are not found.",
            "Check that its agent runs, and read `raftreg status` there. If it will not return, "
            f"run `raftreg forget {shlex.quote(host)}`.",
            subject=f"host {host}",
            reads=(("node", host),),
            settles=True,
        )


def stopped_registrars(ages: Mapping[str, float | None]) -> Iterator[Problem]:
    """Yield the Kubernetes registrars that have stopped comparing, by the ages of their times."""
    for node, age_s in ages.items():
        if age_s is not None and age_s > COMPARED_S_MAX:
            yield Problem(
                "registrar_stopped",
                f"The registrar of {node} has not compared for {duration_text(age_s)}: its "
                "instances may be out of date.",
                f"See its log, or run `raftreg forget {shlex.quote(node)}` if it was uninstalled.",
                subject=f"host {node}",
                reads=(("node", node), ("key", KUBERNETES_TIMES + node)),
            )


def loopback_hosts(hosts: Iterable[str], servers: Iterable[Member]) -> Iterator[Problem]:
    """Yield the hosts with a loopback address, if a server has another one."""
    if all(is_loopback(server.address.rpartition(":")[0].strip("[]")) for server in servers):
        return
    for host in hosts:
        yield Problem(
            "loopback_announced",
            f"Host {host} announces a loopback address: other hosts can't reach its services.",
            "Set `advertise` there, and restart it. Without an agent, register another address.",
            subject=f"host {host}",
            reads=(("node", host),),
        )


def failing_checks(checks: Iterable[FailingCheck]) -> Found:
    """Yield a problem for each check; one for a service with many instances of the same status."""
    groups: dict[tuple[str, str], list[FailingCheck]] = {}
    for check in checks:
        groups.setdefault((check.status, check.service), []).append(check)
        yield None
    for (status, service), group in groups.items():
        count = len({(check.host, check.instance) for check in group})
        if service and count > INSTANCES_NAMED_MAX:
            first = _of_check(group[0])
            fact = f"{count} instances of {service} are {status}. For example, {first.fact}"
            yield msgspec.structs.replace(first, fact=fact, reads=(*first.reads, ("node", "")))
        else:
            yield from map(_of_check, group)


def _of_check(check: FailingCheck) -> Problem:
    service = check.service
    command = f"why {shlex.quote(service)}" if service else f"health --state {check.status}"
    is_of_host = not service and check.status == Status.CRITICAL.value
    problem = Problem(
        "check_critical",
        str(check) if check.output.endswith("…") else f"{str(check).removesuffix('.')}.",
        f"`raftreg {command}` tells more." + (_OF_HOST if is_of_host else ""),
        subject=f"service {service}" if service else f"host {check.host}",
        part=f"{check.host}/{check.instance}",
        reads=(("node", check.host), *([("service", service)] if service else ())),
        settles=True,
    )
    if check.status == Status.CRITICAL.value:
        return problem
    return msgspec.structs.replace(problem, code="check_warning", warning=True)
