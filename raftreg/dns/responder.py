"""Answer DNS queries: at once from the catalog, or after external lookups.

An internal error is logged and answered with SERVFAIL. The number of waiting queries and their time
are limited. Queries that wait for another datacenter have a limit of their own.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from random import Random

import dns.rcode
import msgspec
import structlog
from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily
from prometheus_client.registry import Collector

from raftreg.config import DnsSettings
from raftreg.core.catalog.table import Catalog
from raftreg.core.datacenters.rows import RemoteRows
from raftreg.dns.answer import HEADER_BYTES, Answerer, Forward, LongAnswer, Transport
from raftreg.dns.backends import Backends, QueryAnswer
from raftreg.dns.coalescer import Coalescer
from raftreg.dns.external_data import (
    FAILED,
    ExternalData,
    Failed,
    HostKey,
    LookupKey,
    LookupKind,
    NeedsData,
    QueryKey,
    RowsKey,
)
from raftreg.dns.fastpath.packets import NotReady, PacketCache
from raftreg.dns.missed_names import NameSample
from raftreg.dns.recursor import Recursors
from raftreg.errors import RaftregError
from raftreg.runtime.clock import Clock
from raftreg.runtime.slices import Busy, finish

ROUNDS_MAX = 3  #: rounds of external lookups for one answer
QUERY_DEADLINE_S = 5.0  #: the timeout of most resolvers
CONTENT_WAIT_S = 2.0  #: longest wait of a query for the first content of a view or name
#: A limit of this size, ten years (the default), counts as no limit.
FOREVER_S = 315_360_000.0
RCODE = 0x0F  #: mask of the fourth byte

_log = structlog.get_logger(__name__)


class StaleView(msgspec.Struct, frozen=True):
    """The view has no content yet, or is so old that the leader has to confirm it first."""


class Records(msgspec.Struct, frozen=True):
    """The fast path is making the records of a large service.

    Attributes:
        ready: See `NotReady`.
        since: Index of the view when the query arrived.
    """

    ready: asyncio.Future[object]
    since: int


#: Reasons why a query can't be answered at once.
Pending = Forward | NeedsData | StaleView | LongAnswer | Records


class ClientQuery(msgspec.Struct, frozen=True):
    """A query together with its client.

    Attributes:
        query: The whole message.
        transport: Transport of the query.
        address: IP address of the client.
        send: Sends the reply; must not raise.
    """

    query: bytes
    transport: Transport
    address: str
    send: Callable[[bytes], None]


_STALE_VIEW = StaleView()


class Responder:
    """Answers queries from a view, the backends and the recursors.

    Args:
        view: Returns the current catalog.
        settings: DNS settings.
        backends: Sources of data that the view does not hold.
        clock: Gives the serial of SOA records.
        rng: Source of randomness.

    Attributes:
        recursors: Resolvers for other domains.
        counts: Number of answers by transport and response code.
        sample: Some of the names that were asked for.
        remote_tasks: Tasks of the queries that wait for another datacenter.
    """

    def __init__(
        self,
        view: Callable[[], Catalog],
        settings: DnsSettings,
        backends: Backends,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._view = view
        self._backends = backends
        self._clock = clock
        self._rng = rng
        self._confirming = Coalescer(self._confirm)
        self.counts = AnswerCounts()
        self.sample = NameSample()
        self._by_transport = {each: TransportResponder(self, view, each) for each in Transport}
        self._group = asyncio.TaskGroup()
        self._tasks: set[asyncio.Task[None]] = set()
        self.remote_tasks: set[asyncio.Task[None]] = set()
        self.configure(settings)

    def configure(self, settings: DnsSettings, own: Iterable[tuple[str, int]] = ()) -> None:
        """Answer by these settings from now on.

        Args:
            settings: DNS settings.
            own: Addresses and ports of this server.

        Raises:
            ConfigurationError: A recursor is invalid, or is this server. Nothing was changed.
        """
        rng, wall = self._rng, self._clock.wall
        shuffled = settings.recursor_strategy == "random"
        recursors = Recursors(
            settings.recursors, settings.recursor_timeout_s, rng, shuffled=shuffled
        )
        for host, port in own:
            recursors.refuse_self(host, port)
        self._settings, self.recursors = settings, recursors
        self._answerer = Answerer(settings, rng, wall, remote=self._backends.remote)
        for transport, responder in self._by_transport.items():
            responder.use(
                self._answerer, PacketCache(self._answerer, settings, transport, rng, wall)
            )

    async def start(self) -> None:
        """Allow queries that need external lookups."""
        # No task of the group raises, so the group never cancels its parent, and another task may
        # leave it (in `stop`) than the one that entered it.
        await self._group.__aenter__()

    async def stop(self) -> None:
        """Cancel the queries in progress."""
        for task in (*self._tasks, *self.remote_tasks):
            task.cancel()
        await self._group.__aexit__(None, None, None)

    def for_transport(self, transport: Transport) -> TransportResponder:
        """Return the responder for the queries of a transport."""
        return self._by_transport[transport]

    def answer_later(self, request: ClientQuery, pending: Pending) -> asyncio.Task[None] | None:
        """Answer a query that needs external lookups.

        When too many queries wait already, SERVFAIL is sent at once; or the former records of a
        large service, while its new ones are being made.

        Returns:
            The task that sends the answer; None when it has been sent.
        """
        is_remote = isinstance(pending, NeedsData) and pending.is_remote
        tasks = self.remote_tasks if is_remote else self._tasks
        if len(tasks) >= self._settings.recursions_max:
            former = None
            if isinstance(pending, Records):
                former = self._by_transport[request.transport].prepared(request.query, 0)
            if not isinstance(former, bytes):
                former = self.servfail(request.query, request.transport)
            self._send(request, former)
            return None
        task = self._group.create_task(self._finish(request, pending))
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        return task

    def _count_as_remote(self) -> None:
        """Move the running task to `remote_tasks`. Raises `Busy` if there are too many."""
        if (task := asyncio.current_task()) and task in self._tasks:
            if len(self.remote_tasks) >= self._settings.recursions_max:
                raise Busy("too many queries wait for other datacenters")
            self._tasks.remove(task)
            self.remote_tasks.add(task)
            task.add_done_callback(self.remote_tasks.discard)

    async def _finish(self, request: ClientQuery, pending: Pending) -> None:
        """Complete an answer and send it; SERVFAIL after an error or at the deadline."""
        try:
            async with asyncio.timeout(self._deadline_s()):
                reply = await self._complete(request, pending)
        except RaftregError, TimeoutError:
            reply = self.servfail(request.query, request.transport)
        except Exception:  # noqa: BLE001 (as in `respond`)
            reply = self.internal_error(request.query, request.transport)
        self._send(request, reply)

    def _send(self, request: ClientQuery, reply: bytes | None) -> None:
        """Count and send a reply; do nothing for None."""
        if reply is not None:
            self.counts.add(reply, request.transport)
            if (rcode := reply[3] & RCODE) in self.sample.rcodes:
                self.sample.add(request.query, rcode)
            request.send(reply)

    def servfail(self, query: bytes, transport: Transport) -> bytes | None:
        """Return a SERVFAIL reply, or None when the query deserves no reply."""
        try:
            return self._answerer.servfail(query)
        except Exception:  # noqa: BLE001 (as in `respond`)
            return self.internal_error(query, transport)

    def _deadline_s(self) -> float:
        """Return the time limit for an answer, which covers all rounds of lookups."""
        recursion_s = self._settings.recursor_timeout_s * max(1, len(self._settings.recursors))
        return QUERY_DEADLINE_S + 2 * recursion_s * ROUNDS_MAX

    def internal_error(self, query: bytes, transport: Transport) -> bytes | None:
        """Log the exception that is being handled, and return a SERVFAIL reply, or None."""
        _log.exception("dns_query_failed", transport=transport.value, bytes=len(query))
        return _servfail(query)

    # -- freshness -----------------------------------------------------------------------------

    @property
    def may_be_stale(self) -> bool:
        """Report whether the view has no content yet, or the settings limit its age at all."""
        return self._lacks_content or self._limits_age

    @property
    def _lacks_content(self) -> bool:
        return self._backends.ready is not None and not self._backends.ready.is_set()

    @property
    def _limits_age(self) -> bool:
        settings = self._settings
        forever = settings.allow_stale and settings.max_stale_s >= FOREVER_S
        return self._backends.freshness is not None and not forever

    def is_stale(self) -> bool:
        """Report whether the next answer has to wait for content, or for the leader's word."""
        settings, freshness = self._settings, self._backends.freshness
        if self._lacks_content:
            return True
        if freshness is None or not self._limits_age:
            return False
        if not settings.allow_stale:
            return True
        age_s = freshness.age_s()
        return age_s is None or age_s > settings.max_stale_s

    async def _confirm(self) -> None:
        """Wait until the view has content, and the leader has confirmed it if that is needed."""
        ready, freshness = self._backends.ready, self._backends.freshness
        if ready is not None:
            async with asyncio.timeout(CONTENT_WAIT_S):
                await ready.wait()
        if freshness is not None and self.is_stale():
            async with asyncio.timeout(QUERY_DEADLINE_S):
                await freshness.confirm()

    # -- external lookups ----------------------------------------------------------------------

    async def _complete(self, request: ClientQuery, pending: Pending) -> bytes | None:
        """Do the lookups that an answer needs until it is complete.

        Returns:
            The reply; None when the query deserves none.
        """
        query, transport = request.query, request.transport
        external, rounds = ExternalData(), 0
        found: bytes | Pending | None = pending
        while True:
            match found:
                case StaleView():
                    await self._confirming.join()
                case NeedsData():
                    if found.is_remote:
                        self._count_as_remote()
                    rounds += 1
                    source = found.source_address or request.address
                    external = await self._look_up_all(found.keys, external, source)
                    external = msgspec.structs.replace(external, final=rounds == ROUNDS_MAX)
                case Forward():
                    return await self._forward(found, transport)
                case LongAnswer() | Records():
                    found = await self._long(request, found)
                    if found is not None:
                        continue
                case _:
                    return found
            found = self._answerer.answer(query, self._view(), transport, external)

    async def _forward(self, forward: Forward, transport: Transport) -> bytes:
        """Return the reply of a recursor."""
        reply = await self.recursors.ask(forward.query, transport)
        if reply is None:
            return forward.servfail
        return self._answerer.truncated(forward.query, reply, transport)

    async def _long(
        self, request: ClientQuery, pending: LongAnswer | Records
    ) -> bytes | Pending | None:
        """Wait for work in slices. None: the fast path can't answer after all."""
        if isinstance(pending, LongAnswer):
            return await finish(pending.steps)
        if not await asyncio.shield(pending.ready):
            return None
        return self._by_transport[request.transport].prepared(request.query, pending.since)

    async def _look_up_all(
        self, keys: tuple[LookupKey, ...], external: ExternalData, source_address: str
    ) -> ExternalData:
        """Run several lookups at the same time. Returns the old and new results together."""
        queries = [key for key in keys if isinstance(key, QueryKey)]
        hosts = [key for key in keys if isinstance(key, HostKey)]
        async with asyncio.TaskGroup() as group:
            rows = {k: group.create_task(self._fetch(k)) for k in keys if isinstance(k, RowsKey)}
            queried = [group.create_task(self._look_up(key, source_address)) for key in queries]
            resolved = [group.create_task(self.recursors.addresses(key)) for key in hosts]
        return ExternalData(
            queries={
                **external.queries,
                **{key: task.result() for key, task in zip(queries, queried, strict=True)},
            },
            hosts={
                **external.hosts,
                **{key: task.result() for key, task in zip(hosts, resolved, strict=True)},
            },
            rows={**external.rows, **{key: task.result() for key, task in rows.items()}},
        )

    async def _fetch(self, key: RowsKey) -> RemoteRows | None:
        """Wait for the first rows of a name in another datacenter; None if they don't come."""
        assert self._backends.remote is not None
        with suppress(TimeoutError):
            async with asyncio.timeout(CONTENT_WAIT_S):
                return await self._backends.remote.fetch(key.datacenter, key.kind, key.name)
        return None

    async def _look_up(self, key: QueryKey, source_address: str) -> QueryAnswer | Failed | None:
        """Run a prepared query or a gateway lookup.

        Returns:
            None if there is no such query or gateway; `FAILED` after an error or a timeout.
        """
        backends = self._backends
        if key.datacenter:
            backends = backends.elsewhere(key.datacenter) if backends.elsewhere else Backends()
        lookup = backends.ingress if key.kind is LookupKind.INGRESS else backends.queries
        try:
            async with asyncio.timeout(QUERY_DEADLINE_S):
                return await lookup(key.name, source_address)
        except (RaftregError, TimeoutError) as error:
            _log.info("dns_name_not_resolved", name=key.name, error=str(error))
            return FAILED


class TransportResponder:
    """Answers the queries of one transport when no external lookup is needed.

    Args:
        responder: Logs internal errors and checks the age of the view.
        view: Returns the current catalog.
        transport: Transport of the queries.
    """

    def __init__(
        self, responder: Responder, view: Callable[[], Catalog], transport: Transport
    ) -> None:
        self._responder = responder
        self._view = view
        self._transport = transport
        self._counts = responder.counts.by_rcode[transport]
        self._sampled = responder.sample.rcodes

    def use(self, answerer: Answerer, packets: PacketCache) -> None:
        """Answer with these from now on: any query, and frequent ones from prepared packets."""
        self._answerer = answerer
        self._packets = packets
        self._may_be_stale = self._responder.may_be_stale

    def respond(self, query: bytes) -> bytes | Pending | None:
        """Answer one query. Never raises.

        Returns:
            The reply; None when the query deserves none; or the reason to call
                `Responder.answer_later`.
        """
        found: bytes | Pending | None
        try:
            view = self._view()
            if self._may_be_stale and self._is_stale():
                # The host may need another domain to find the servers at all.
                found = self._answerer.of_other_domain(query, view) or _STALE_VIEW
            else:
                found = self._packets.get(query, view) or self._answerer.answer(
                    query, view, self._transport
                )
        except NotReady as records:
            return Records(records.ready, view.index)
        except Busy:
            found = _servfail(query)
        except Exception:  # noqa: BLE001 (a bug must not stop the DNS server)
            found = self._responder.internal_error(query, self._transport)
        if isinstance(found, bytes):
            self._counts[rcode := found[3] & RCODE] += 1
            if rcode in self._sampled:
                self._responder.sample.add(query, rcode)
        return found

    def _is_stale(self) -> bool:
        self._may_be_stale = self._responder.may_be_stale  # it ends with the first content
        return self._responder.is_stale()

    def prepared(self, query: bytes, since: int) -> bytes | Records | None:
        """Ask the fast path again for a query that has waited; see `PacketCache.get`."""
        try:
            return self._packets.get(query, self._view(), since)
        except NotReady as records:
            return Records(records.ready, since)


def _servfail(query: bytes) -> bytes | None:
    """Build SERVFAIL from the header alone: the question may have caused the error.

    None if the query has no whole header.
    """
    if len(query) < HEADER_BYTES:
        return None
    flags = 0x80 | query[2] & 0x79
    return bytes((query[0], query[1], flags, dns.rcode.SERVFAIL)) + bytes(8)


class AnswerCounts(Collector):
    """Number of answers by transport and response code.

    These are plain numbers, because one increment of a Prometheus counter with labels takes as long
    as a whole answer.

    Attributes:
        by_rcode: For each transport, a list with the number of answers at the position of their
            code.
    """

    def __init__(self) -> None:
        self.by_rcode = {transport: [0] * (RCODE + 1) for transport in Transport}

    def add(self, reply: bytes, transport: Transport) -> None:
        """Count an answer."""
        self.by_rcode[transport][reply[3] & 0x0F] += 1

    def collect(self) -> Iterator[Metric]:
        """Return the counts as a Prometheus metric."""
        family = CounterMetricFamily(
            "raftreg_dns_queries",
            "DNS queries answered, by transport and response code",
            labels=("transport", "rcode"),
        )
        for transport, counts in self.by_rcode.items():
            for rcode, count in enumerate(counts):
                if count:
                    text = dns.rcode.to_text(dns.rcode.Rcode(rcode))
                    family.add_metric((transport.value, text), count)
        yield family
