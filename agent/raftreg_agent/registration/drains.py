"""Starts and ends maintenance on the leader's orders, and counts the connections that remain."""

import asyncio
import os
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

from raftreg.config.addresses import is_loopback
from raftreg.core.drains import COUNTED_MAX, DrainOrders, Phase
from raftreg.errors import RaftregError
from raftreg.model import ServiceInstance
from raftreg.runtime.background import finish_in_thread
from raftreg.runtime.late_imports import late_import
from raftreg.schema.catalog.node_sync import RowCause
from raftreg_agent.expiry.lease import LeaseKeeper
from raftreg_agent.parts import Parts
from raftreg_agent.registration.host import Host
from raftreg_agent.registration.requests import RegistrationRequests


def setup(parts: Parts, host: Host, lease: LeaseKeeper, requests: RegistrationRequests) -> None:
    """Carry out the orders that come with the lease."""
    drains = HostDrains(host, lease, requests)
    lease.on_drains = drains.take
    parts.loop("drains", drains.run)


class HostDrains:
    """The agent's part of drains; see `raftreg.core.drains`."""

    def __init__(self, host: Host, lease: LeaseKeeper, requests: RegistrationRequests) -> None:
        self._host, self._lease, self._requests = host, lease, requests
        self._counts = False
        self._wake = asyncio.Event()

    def take(self, orders: DrainOrders, asked_s: float) -> None:
        """Carry out the orders in the response to a renewal that was sent at `asked_s`.

        This does not wait: the leader takes the next digest as the result. Orders that are older
        than a change by a client are left out. The leader repeats those that still hold.
        """
        for drain in orders.drains if self._requests.maintenance_s < asked_s else ():
            with suppress(RaftregError):  # the instance has gone, or the agent stops
                by = RowCause(accessor=drain.accessor, cause="request")
                enable = drain.phase is Phase.STARTING
                self._requests.mark_maintenance(drain.service_id, enable, drain.reason, by)
        self._counts = orders.count
        self._wake.set()

    async def run(self) -> None:
        """Store and send each change, and count while the leader asks, until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            self._host.registrar.kick()
            await self._host.persistence.flush()
            if self._counts:
                state = self._host.state
                rows, address = [each.row for each in state.services.values()], state.node.address
                self._lease.connections = await finish_in_thread(_connections, rows, address)


def _connections(rows: Iterable[ServiceInstance], address: str) -> dict[str, int] | None:
    """Count the connections of callers by the id of the instance; None if the system hides them.

    Those of this agent's checks are left out, and so are those from a sidecar to its program.
    """
    with late_import("psutil"):
        import psutil  # noqa: PLC0415 - it takes 1 MiB, and drains are rare
    try:
        sockets = [it for it in psutil.net_connections("tcp") if it.status == "ESTABLISHED"]
    except psutil.Error, OSError:
        return None
    own = {each.laddr for each in sockets if each.pid == os.getpid()}
    behind = {row.proxy.get("LocalServicePort") for row in rows}
    by_port: dict[int, list[ServiceInstance]] = {}
    for row in rows:
        by_port.setdefault(row.port, []).append(row)
    found = Counter[str]()
    for each in sockets:
        if not each.laddr or each.raddr in own:
            continue
        ip, port = each.laddr.ip.removeprefix("::ffff:"), each.laddr.port
        for row in by_port.get(port, ()):
            if not is_loopback(ip) or (ip == (row.address or address) and port not in behind):
                found[row.id] += 1
    return dict(found.most_common(COUNTED_MAX))
