"""Replaces the few functions that access the real system by simulated ones.

`installed` patches them while simulated processes run, and restores them afterwards. Everything
else is passed as an argument, as in production.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from functools import partialmethod
from inspect import signature
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest import mock

import aiohappyeyeballs
import structlog
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from raftreg.client.transport import pool
from raftreg.config import HTTP_PORT_DEFAULT
from raftreg.dns import datagram
from raftreg.dns import server as dns_server
from raftreg.http.fastpath import listener as http_listener
from raftreg.raft import replica
from raftreg.raft.network import listener, transport
from raftreg.raft.node import RaftNode
from raftreg.raft.snapshots import threads
from raftreg.raft.storage.journal import DurableJournal
from raftreg.runtime import durable, slices
from raftreg.server.datacenters import agent_routes
from raftreg_cli.processes import founding, server_process
from tests.sim.server import SimJournal
from tests.sim.whole import taps, udp
from tests.sim.whole.process import EPOCH_S, SimClock
from tests.sim.whole.stream import Dialled, connect
from tests.sim.whole.witness import WatchedNetwork

if TYPE_CHECKING:
    from tests.sim.whole.loop import ProcessLoop
    from tests.sim.whole.world import WholeWorld

#: Older versions of cryptography have only random signatures.
_SIGNS_ALIKE = "ecdsa_deterministic" in signature(x509.CertificateBuilder.sign).parameters


def _loop() -> ProcessLoop:
    from tests.sim.whole.loop import ProcessLoop  # noqa: PLC0415 - it needs this module's friends

    loop = asyncio.get_running_loop()
    assert isinstance(loop, ProcessLoop)
    return loop


@contextlib.contextmanager
def installed(world: WholeWorld) -> Iterator[None]:
    """Patch the functions for the duration of a run."""

    def open_journal(disk: Any, **callbacks: Any) -> DurableJournal:
        kind = DurableJournal if world.process().is_clone else SimJournal
        return kind.open(disk, segment_bytes=world.segment_bytes, **callbacks)

    def open_disk(_: object, __: object) -> Any:
        return world.process().open_disk()

    def sync(handle: int) -> None:
        """Give a file of an agent the simulated time, and spare the real disk the sync."""
        os.utime(handle, (0, EPOCH_S + world.timeline.now))

    def make_node(*, network: Any, **parts: Any) -> RaftNode:
        if not world.process().is_clone:
            network = WatchedNetwork(network, world.process().witness, parts["server"].id)
        return RaftNode(network=network, **parts)

    with contextlib.ExitStack() as stack:
        for target, name, instead in (
            (replica, "RealDisk", SimpleNamespace(open=open_disk)),
            (replica, "DurableJournal", SimpleNamespace(open=open_journal)),
            (replica, "RaftNode", make_node),
            (replica, "new_id", lambda: world.process().new_id()),
            (threads, "pause", lambda _: None),
            (slices, "perf_counter", lambda: 0.0),  # code takes no time, however busy the machine
            (agent_routes, "perf_counter", lambda: 0.0),
            (os, "fsync", sync),
            (durable, "sync_data", sync),
            (listener, "_bind", _bind),
            (http_listener, "listening_sockets", _listening_sockets),
            (dns_server, "listening_sockets", _listening_sockets),
            (datagram, "listen", udp.listen),
            (aiohappyeyeballs, "start_connection", _start_connection),
            (founding, "new_id", world.clients.new_id),
            (founding, "SystemClock", lambda: SimClock(world.clients)),
            *_numbered(transport.Connection, http_listener.Connection, pool.Connection),
            *_seeded_certificates(Random(f"{world.seed}/keys")),
            *taps.of_leases(world),
            *taps.of_views(world),
            (server_process._OwnServer, "connect", _connect_to_own_server),
        ):
            stack.enter_context(mock.patch.object(target, name, instead))
        stack.enter_context(_logging_to(world.logged))
        stack.enter_context(_framework_watched(world))
        yield


def _seeded_certificates(rng: Random) -> Iterator[tuple[object, str, Any]]:
    """Make keys and certificates the same in each run, since their sizes decide about packets."""
    sign = x509.CertificateBuilder.sign
    yield (
        ec,
        "generate_private_key",
        lambda curve: ec.derive_private_key(rng.getrandbits(200), curve),
    )
    yield x509, "random_serial_number", lambda: rng.getrandbits(159)
    if _SIGNS_ALIKE:
        yield x509.CertificateBuilder, "sign", partialmethod(sign, ecdsa_deterministic=True)


def _numbered(*kinds: type) -> list[taps.Tap]:
    """Hash objects by a number, since their addresses would order sets differently in each run."""
    known: dict[int, tuple[int, object]] = {}  # keeps each object, so that its id is not reused

    def number_of(instance: object) -> int:
        return known.setdefault(id(instance), (len(known), instance))[0]

    return [(kind, "__hash__", number_of) for kind in kinds]


async def _bind(bind: Any) -> Any:
    return _loop().listen_raw(bind.host, bind.port)


async def _listening_sockets(host: str, port: int, _backlog: int) -> list[Any]:
    return [_loop().listen_raw(host, port)]


async def _start_connection(addr_infos: Any, socket_factory: object = None, **_: Any) -> Dialled:
    host, port = addr_infos[0][4][:2]
    return await connect(_loop(), host, port, keepalive=socket_factory is not None)


async def _connect_to_own_server(_: object) -> Dialled:
    """Connect by the simulated network: there are no socket pairs."""
    return await connect(_loop(), _loop().machine.address, HTTP_PORT_DEFAULT)


class _Complaints(logging.Handler):
    """Reports errors that aiohttp logs about a handler, except for closed connections."""

    def __init__(self, world: WholeWorld) -> None:
        super().__init__(logging.ERROR)
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        """See logging."""
        error = record.exc_info[1] if record.exc_info else None
        if not isinstance(error, ConnectionError):
            self._world.broken(record.getMessage(), error)


@contextlib.contextmanager
def _framework_watched(world: WholeWorld) -> Iterator[None]:
    logger, handler = logging.getLogger("aiohttp.server"), _Complaints(world)
    before, logger.propagate = logger.propagate, False
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.propagate = before


@contextlib.contextmanager
def _logging_to(
    told: Callable[[str, Mapping[str, Any]], None],
) -> Iterator[None]:
    """Pass every log line to a callback instead of a stream."""

    def drop(_: Any, level: str, line: MutableMapping[str, Any]) -> Any:
        told(level, line)
        raise structlog.DropEvent

    before = structlog.get_config()
    structlog.configure(
        processors=[drop],
        wrapper_class=structlog.make_filtering_bound_logger(20),
        cache_logger_on_first_use=False,
    )
    try:
        yield
    finally:
        structlog.configure(**before)
