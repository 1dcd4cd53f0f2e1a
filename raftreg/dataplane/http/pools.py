"""Connects to instances, and holds the pool of each."""

import asyncio
from collections.abc import Callable, Collection, Iterator
from typing import Final

from raftreg.caches import Memo
from raftreg.config import join_host_port
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.connections import connect, connect_cause
from raftreg.dataplane.engine import SWEEP_S
from raftreg.dataplane.failure_log import FailureLog
from raftreg.dataplane.http.limits import Limits
from raftreg.dataplane.http.response_head import ResponseHead
from raftreg.dataplane.http.upstream_connection import Pool, UpstreamConnection
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.telemetry.families import PoolUse
from raftreg.errors import RaftregError
from raftreg.mesh.outside import CONNECTION_AGE_S, OutsideTls
from raftreg.mesh.route import Target
from raftreg.mesh.types import Cause, Instance

#: Age at which the pool of an outside service is replaced. A sweep may see both its ends late.
OUTSIDE_AGE_S: Final = CONNECTION_AGE_S - 2 * SWEEP_S
#: Address, port, the service that the certificate must name ("" without TLS), `Target.peer`, and
#: the TLS of an outside service.
PoolKey = tuple[str, int, str, str, OutsideTls | None]
#: Receives the new connection, or None with the reason and its cause.
OnConnected = Callable[[UpstreamConnection | None, str, Cause | None], None]

_log = get_logger(__name__)


class Pools:
    """Pools of all instances.

    Args:
        limits: Limits of each pool.
        parse_head: Parses response heads.
        tasks: Runs the tasks that make connections.
        identity: Certificates for mutual TLS; None if no instance needs them.

    Attributes:
        failures: Log of the connections that fail.
    """

    def __init__(
        self,
        limits: Limits,
        parse_head: Memo[bytes, ResponseHead],
        tasks: asyncio.TaskGroup,
        identity: ServiceCertificates | None,
    ) -> None:
        self.failures = FailureLog()
        self._limits = limits
        self._parse_head = parse_head
        self._tasks = tasks
        self._identity = identity
        self._pools: dict[PoolKey, Pool] = {}
        #: Pools by `id` of the instance, for speed. The instance is stored so that its id stays
        #: unique.
        self._by_id: dict[int, tuple[Target, Pool, Instance]] = {}
        #: Pools of outside services, with the time of their first `sweep`.
        self._outside: dict[PoolKey, float | None] = {}

    def of(self, instance: Instance, target: Target) -> Pool:
        """Return the pool of an instance; create it if needed."""
        known = self._by_id.get(id(instance))
        if known is not None and known[0] is target:
            return known[1]
        service = target.service if instance.secure else ""
        tls = target.outside.tls if target.outside else None
        key = (instance.address, instance.port, service, target.peer, tls)
        pool = self._pools.get(key)
        if pool is None:
            pool = self._pools[key] = Pool(self._limits, join_host_port(*key[:2]))
        if target.outside:
            self._outside.setdefault(key)
        self._by_id[id(instance)] = (target, pool, instance)
        return pool

    def connect(
        self, instance: Instance, target: Target, pool: Pool, on_connected: OnConnected
    ) -> None:
        """Start to connect to an instance.

        Args:
            instance: The instance.
            target: The target that it belongs to.
            pool: The pool of the instance.
            on_connected: Called once, later, with the result.
        """
        self._tasks.create_task(self._connect(instance, target, pool, on_connected))

    def retain(self, addresses: Collection[tuple[str, int]]) -> None:
        """Retire the pools of all instances with other addresses and ports."""
        self._by_id.clear()
        for key in list(self._pools):
            if key[:2] not in addresses:
                self._retire(key)

    def _retire(self, key: PoolKey) -> None:
        self._by_id.clear()
        self._outside.pop(key, None)
        pool = self._pools.pop(key)
        pool.retired = True
        pool.sweep(0.0)

    def sweep(self, now_s: float) -> None:
        """Close expired connections. Call this regularly."""
        for key, since_s in list(self._outside.items()):
            if since_s is None:
                self._outside[key] = now_s
            elif now_s - since_s >= OUTSIDE_AGE_S:
                self._retire(key)
        for pool in self._pools.values():
            pool.sweep(now_s)

    def uses(self) -> Iterator[PoolUse]:
        """Yield the number of idle and opened connections per pool, for metrics."""
        for (address, port, *_), pool in self._pools.items():
            yield PoolUse(address=join_host_port(address, port), idle=len(pool), opened=pool.opened)

    def close(self) -> None:
        """Close all idle connections."""
        self.retain(())

    async def _connect(
        self, instance: Instance, target: Target, pool: Pool, on_connected: OnConnected
    ) -> None:
        connection, why, cause = await self._try_connect(instance, target, pool)
        try:
            on_connected(connection, why, cause)
        except Exception:  # noqa: BLE001 - a fault in one request must not end the task group
            _log.exception("call_failed")
            if connection is not None:
                connection.close()

    async def _try_connect(
        self, instance: Instance, target: Target, pool: Pool
    ) -> tuple[UpstreamConnection | None, str, Cause | None]:
        """Return a connection, or None with the reason and its cause."""
        connection = UpstreamConnection(self._parse_head, self._limits.head_bytes_max, pool)
        try:
            await connect(connection, instance, target, self._identity, target.connect_timeout_s)
        except TimeoutError as error:
            return None, "connecting took too long", connect_cause(error)
        except (OSError, RaftregError, ValueError) as error:  # ValueError: an invalid host name
            return None, _explained(error, self._identity), connect_cause(error)
        pool.opened += 1
        if connection.transport is None:
            return (
                None,
                "the instance closed the connection at once",
                connection.cause or Cause.RESET,
            )
        return connection, "", None


def _explained(error: Exception, identity: ServiceCertificates | None) -> str:
    if identity is not None:
        return identity.explain(error)
    return str(error) or type(error).__name__
