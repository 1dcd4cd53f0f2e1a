"""The addresses at which the instances of this host are called, and why callers can't use one."""

import asyncio
import re
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache
from ipaddress import ip_address
from typing import Final

from msgspec.structs import replace

from raftreg.client.liveness.port_check import FOLLOWS_INSTANCE
from raftreg.config.addresses import covers, host_advice, is_address, is_loopback, join_host_port
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.sidecars import is_sidecar
from raftreg.core.changes import fold
from raftreg.model import ServiceInstance, Status
from raftreg.problems import Problem
from raftreg.problems.thresholds import LASTING_S
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg.schema.catalog.proxies import LOCAL_ADDRESS
from raftreg.schema.catalog.service_definition import is_default_probe
from raftreg_agent.process.listening_ports import listening_ports
from raftreg_agent.process.own_address import is_assigned, source_address
from raftreg_agent.registration.state import LocalState, Source

#: Instances that are listed; more of them would hide the host's other problems.
SHOWN_MAX: Final = 5
_NO_HOST_NAME: Final = re.compile(r"[\s/:@]")


def address_problem(
    row: ServiceInstance,
    node_address: str,
    bound: Collection[str],
    is_here: Callable[[str], bool | None],
    *,
    had_listener: bool = False,
) -> Problem | None:
    """Return why callers can't use an instance that has no sidecar; None if nothing shows that.

    A port that never had a listener shows nothing: it may be forwarded, or serve UDP.

    Args:
        row: The instance.
        node_address: Address that its host announces.
        bound: Addresses of the listeners with its port.
        is_here: Returns whether an interface of this host has an IP address.
        had_listener: Its port had a listener, and no check would notice the end of that.
    """
    host, warning = (row.address or node_address).strip("[]"), True
    with suppress(ValueError):
        host = str(ip_address(host))
    remedy = "Register it without an address, or with one that other hosts reach."
    if bound and not any(covers(each, host) for each in bound) and is_here(host):
        reason, warning = f"its program listens only on {', '.join(sorted(bound))}", False
        remedy = f"Let the program listen on {host}, or run a sidecar for it."
    elif had_listener and not bound and is_here(host):
        reason, warning = "its program no longer listens there, and it has no check", False
        remedy = "Start the program, or deregister the instance. A check would take it out."
    elif is_loopback(host) and not is_loopback(node_address):
        reason = "other hosts can't reach a loopback address"
    elif not is_address(host) and _NO_HOST_NAME.search(host):
        reason = "that is neither an IP address nor a host name"
        remedy = f"Register it again: {host_advice(host) or 'leave out the address'}."
    else:
        return None
    fact = (
        f"Callers of {row.name} get {host}, port {row.port}, for instance {row.id}, but {reason}."
    )
    return Problem("address_unusable", fact, remedy, warning, part=row.id)


class InstanceAddresses:
    """Compares the addresses of this host's instances with its listeners."""

    def __init__(self, state: LocalState, now: Callable[[], float]) -> None:
        self._state, self._now = state, now
        self._found: dict[Problem, float] = {}  # with the time since which each was found
        self._listened: set[tuple[str, int]] = set()  # ids and ports of instances without a check
        self._sidecars = cache(self._find_sidecars)
        state.on_service(self._sidecars.cache_clear)

    def aimed(self, check: CheckDefinition) -> CheckDefinition:
        """Return a check that follows its instance with its present target; others unchanged.

        These are the checks with `FOLLOWS_INSTANCE`, and the default TCP check of a sidecar.
        The address of a host behind NAT may not be reachable from that host, so its interface
        stands in. The sidecar of an instance elsewhere has another loopback than this agent.
        """
        service = self._state.services.get(check.service_id)
        row = service.row if service else None
        if row is None or not (check.notes == FOLLOWS_INSTANCE or is_default_probe(check, row)):
            return check
        host, port = row.address or self._state.node.address, row.port
        is_here = is_assigned(host)
        if (sidecar := self._sidecar_of(row)) and (is_here or not row.address):
            host = sidecar.proxy.get("LocalServiceAddress") or LOCAL_ADDRESS
            port = sidecar.proxy.get("LocalServicePort") or port
        elif not (is_here or row.address):
            host = source_address(host)
        target = join_host_port(host, port) if host else check.tcp
        self._state.note_target(check.check_id, target)
        return replace(check, tcp=target)

    async def _examine(self, rows: Collection[ServiceInstance]) -> list[Problem]:
        """Return the problems that instances have at this moment."""
        direct = [row for row in rows if row.port and not row.kind and not self._sidecar_of(row)]
        ports = await asyncio.to_thread(listening_ports) if direct else {}
        node, is_here = self._state.node.address, cache(is_assigned)
        unchecked = {(row.id, row.port) for row in direct if not self._state.check_count(row.id)}
        self._listened = {it for it in unchecked if it in self._listened or it[1] in ports}
        is_out = any(each.status is Status.CRITICAL for each in self._state.node_checks())
        had = () if is_out else {id_ for id_, _ in self._listened}
        found = (
            address_problem(row, node, ports.get(row.port, ()), is_here, had_listener=row.id in had)
            for row in direct
        )
        return [each for each in found if each is not None]

    async def look(self) -> None:
        """Examine all instances once."""
        services = self._state.services.values()
        found = await self._examine([it.row for it in services if it.source is not Source.BUILTIN])
        found.sort(key=lambda each: each.warning)
        self._found = {each: self._found.get(each, self._now()) for each in found[:SHOWN_MAX]}

    def problems(self) -> Iterator[Problem]:
        """Yield the lasting problems. A sidecar may start a little later than its program."""
        for problem, since_s in self._found.items():
            if self._now() - since_s >= LASTING_S and problem.part in self._state.services:
                yield problem

    def _sidecar_of(self, row: ServiceInstance) -> ServiceInstance | None:
        found, name = self._sidecars(), fold(row.name)
        return found.get((name, row.id)) or found.get((name, row.port)) or found.get((name, None))

    def _find_sidecars(self) -> dict[tuple[str, object], ServiceInstance]:
        """Return the sidecars by service, and by the id and port that they name, or else None."""
        found = {}
        for row in filter(is_sidecar, self._state.service_rows().values()):
            named = (row.proxy.get("DestinationServiceID"), row.proxy.get("LocalServicePort"))
            for key in [each for each in named if each] or [None]:
                found[fold(mesh_service(row)), key] = row
        return found
