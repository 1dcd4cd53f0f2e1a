"""Blocking client, for programs without asyncio. It has the calls of the async client.

    from raftreg.client.sync import RegistryClient

    with RegistryClient("127.0.0.1:8500") as registry:
        registry.kv.put("config/limit", b"100")

It runs the async client on an event loop in a background thread. Threads may share a client, and
forked processes may go on using it.
"""

import asyncio
import functools
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Coroutine,
    Generator,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import aclosing, contextmanager
from ssl import SSLContext
from types import TracebackType
from typing import Any, Concatenate, Self

from raftreg.client.access.defaults import Target
from raftreg.client.acl import AclAPI
from raftreg.client.agent import AgentAPI
from raftreg.client.api import RegistryClient as AsyncClient
from raftreg.client.cluster import OperatorAPI, SnapshotAPI, StatusAPI, TxnAPI
from raftreg.client.discovery import CatalogAPI, CoordinateAPI, HealthAPI
from raftreg.client.history.api import HistoryAPI
from raftreg.client.kv import KVAPI
from raftreg.client.leader import Campaign, surviving
from raftreg.client.liveness import own_health
from raftreg.client.lock import Lock, LockOptions
from raftreg.client.options import DEFAULT_READ, Read
from raftreg.client.prepared_queries import QueryAPI
from raftreg.client.retry import Backoff
from raftreg.client.semaphore import Semaphore
from raftreg.client.sessions import SessionAPI
from raftreg.client.threads.blocking import BackgroundLoop, in_thread
from raftreg.client.tls import TlsOptions
from raftreg.client.watch import Live
from raftreg.errors import HandedOver

_ROWS_PER_BATCH = 100


class _BlockingAPI[API]:
    """Blocking version of an API class, such as `KVAPI`."""

    def __init__(self, loop: BackgroundLoop, api: API) -> None:
        self._loop = loop
        self._api = api


def _call[API, **P, T](
    method: Callable[Concatenate[API, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_BlockingAPI[API], P], T]:
    """Convert an async method to a blocking one with the same arguments and docstring."""

    @functools.wraps(method)
    def blocking(self: _BlockingAPI[API], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._loop.run(method(self._api, *args, **kwargs))

    return blocking


def _iterate[API, **P, T](
    method: Callable[Concatenate[API, P], AsyncIterator[T]],
) -> Callable[Concatenate[_BlockingAPI[API], P], Generator[T]]:
    """Convert a method that returns an async iterator to one that returns a generator."""

    @functools.wraps(method)
    def blocking(self: _BlockingAPI[API], /, *args: P.args, **kwargs: P.kwargs) -> Generator[T]:
        return self._loop.iterate(method(self._api, *args, **kwargs))

    return blocking


def _iterate_rows[API, **P, T](
    method: Callable[Concatenate[API, P], AsyncGenerator[T]],
) -> Callable[Concatenate[_BlockingAPI[API], P], Generator[T]]:
    """Convert as `_iterate`, for a list. Its rows pass between the threads in batches."""

    async def batches(rows: AsyncGenerator[T]) -> AsyncGenerator[list[T]]:
        batch: list[T] = []
        async with aclosing(rows):
            async for row in rows:
                batch.append(row)
                if len(batch) == _ROWS_PER_BATCH:
                    yield batch
                    batch = []
        yield batch

    @functools.wraps(method)
    def blocking(self: _BlockingAPI[API], /, *args: P.args, **kwargs: P.kwargs) -> Generator[T]:
        for batch in self._loop.iterate(batches(method(self._api, *args, **kwargs))):
            yield from batch

    return blocking


class KV(_BlockingAPI[KVAPI]):
    """Keys and values."""

    get = _call(KVAPI.get)
    value = _call(KVAPI.value)
    list = _call(KVAPI.list)
    keys = _call(KVAPI.keys)
    put = _call(KVAPI.put)
    cas = _call(KVAPI.cas)
    acquire = _call(KVAPI.acquire)
    renew = _call(KVAPI.renew)
    release = _call(KVAPI.release)
    delete = _call(KVAPI.delete)
    delete_tree = _call(KVAPI.delete_tree)
    watch = _iterate(KVAPI.watch)
    watch_tree = _iterate(KVAPI.watch_tree)
    watch_deltas = _iterate(KVAPI.watch_deltas)


class Catalog(_BlockingAPI[CatalogAPI]):
    """Registered nodes and services, whatever their health."""

    datacenters = _call(CatalogAPI.datacenters)
    nodes = _call(CatalogAPI.nodes)
    node = _call(CatalogAPI.node)
    services = _call(CatalogAPI.services)
    service = _call(CatalogAPI.service)
    register = _call(CatalogAPI.register)
    deregister = _call(CatalogAPI.deregister)
    watch_services = _iterate(CatalogAPI.watch_services)
    watch_services_deltas = _iterate(CatalogAPI.watch_services_deltas)
    watch_nodes = _iterate(CatalogAPI.watch_nodes)


class Health(_BlockingAPI[HealthAPI]):
    """Registered services with the status of their checks."""

    service = _call(HealthAPI.service)
    services = _iterate_rows(HealthAPI.services)
    node = _call(HealthAPI.node)
    checks = _call(HealthAPI.checks)
    state = _call(HealthAPI.state)
    watch = _iterate(HealthAPI.watch)
    watch_deltas = _iterate(HealthAPI.watch_deltas)


class History(_BlockingAPI[HistoryAPI]):
    """Changes and former states of the registry; see `HistoryAPI`."""

    timeline = _iterate(HistoryAPI.timeline)
    follow = _iterate(HistoryAPI.follow)
    why = _call(HistoryAPI.why)
    service = _call(HistoryAPI.service)
    key = _call(HistoryAPI.key)
    tree = _call(HistoryAPI.tree)
    keys = _call(HistoryAPI.keys)
    undo_pages = _iterate(HistoryAPI.undo_pages)
    status = _call(HistoryAPI.status)
    erase = _call(HistoryAPI.erase)
    erase_catalog = _call(HistoryAPI.erase_catalog)
    settings = _call(HistoryAPI.settings)


class Sessions(_BlockingAPI[SessionAPI]):
    """Sessions, which hold locks."""

    create = _call(SessionAPI.create)
    renew = _call(SessionAPI.renew)
    destroy = _call(SessionAPI.destroy)
    info = _call(SessionAPI.info)
    list = _call(SessionAPI.list)
    node = _call(SessionAPI.node)


class Queries(_BlockingAPI[QueryAPI]):
    """Prepared queries."""

    create = _call(QueryAPI.create)
    update = _call(QueryAPI.update)
    delete = _call(QueryAPI.delete)
    get = _call(QueryAPI.get)
    list = _call(QueryAPI.list)
    execute = _call(QueryAPI.execute)
    explain = _call(QueryAPI.explain)


class Coordinates(_BlockingAPI[CoordinateAPI]):
    """Network coordinates of hosts."""

    nodes = _call(CoordinateAPI.nodes)
    node = _call(CoordinateAPI.node)


class Agent(_BlockingAPI[AgentAPI]):
    """Services and checks of the agent that the client talks to."""

    self = _call(AgentAPI.self)
    host_address = _call(AgentAPI.host_address)
    members = _call(AgentAPI.members)
    services = _call(AgentAPI.services)
    service = _call(AgentAPI.service)
    checks = _call(AgentAPI.checks)
    register_service = _call(AgentAPI.register_service)
    deregister_service = _call(AgentAPI.deregister_service)
    register_check = _call(AgentAPI.register_check)
    deregister_check = _call(AgentAPI.deregister_check)
    set_check = _call(AgentAPI.set_check)
    update_check = _call(AgentAPI.update_check)
    maintenance = _call(AgentAPI.maintenance)
    service_maintenance = _call(AgentAPI.service_maintenance)
    service_health = _call(AgentAPI.service_health)
    leave = _call(AgentAPI.leave)
    force_leave = _call(AgentAPI.force_leave)
    reload = _call(AgentAPI.reload)


class Transactions(_BlockingAPI[TxnAPI]):
    """Several operations that take effect together or not at all."""

    run = _call(TxnAPI.run)


class StatusCalls(_BlockingAPI[StatusAPI]):
    """Leader and servers of the cluster."""

    leader = _call(StatusAPI.leader)
    peers = _call(StatusAPI.peers)


class Operator(_BlockingAPI[OperatorAPI]):
    """Cluster operations."""

    raft_configuration = _call(OperatorAPI.raft_configuration)
    remove_peer = _call(OperatorAPI.remove_peer)
    add_peer = _call(OperatorAPI.add_peer)
    transfer_leader = _call(OperatorAPI.transfer_leader)
    autopilot_health = _call(OperatorAPI.autopilot_health)


class Acl(_BlockingAPI[AclAPI]):
    """Tokens, policies and roles."""

    bootstrap = _call(AclAPI.bootstrap)
    login = _call(AclAPI.login)
    logout = _call(AclAPI.logout)
    tokens = _call(AclAPI.tokens)
    token = _call(AclAPI.token)
    own_token = _call(AclAPI.own_token)
    create_token = _call(AclAPI.create_token)
    update_token = _call(AclAPI.update_token)
    clone_token = _call(AclAPI.clone_token)
    rotate_token = _call(AclAPI.rotate_token)
    delete_token = _call(AclAPI.delete_token)
    policies = _call(AclAPI.policies)
    policy = _call(AclAPI.policy)
    policy_named = _call(AclAPI.policy_named)
    create_policy = _call(AclAPI.create_policy)
    update_policy = _call(AclAPI.update_policy)
    delete_policy = _call(AclAPI.delete_policy)
    roles = _call(AclAPI.roles)
    role = _call(AclAPI.role)
    role_named = _call(AclAPI.role_named)
    create_role = _call(AclAPI.create_role)
    update_role = _call(AclAPI.update_role)
    delete_role = _call(AclAPI.delete_role)


class Snapshots(_BlockingAPI[SnapshotAPI]):
    """Snapshots of the whole registry."""

    restore = _call(SnapshotAPI.restore)

    @contextmanager
    def save(
        self, *, read: Read = DEFAULT_READ, silence_s: float = 60.0
    ) -> Generator[Iterator[bytes]]:
        """Open a snapshot and give an iterator over its bytes; see `SnapshotAPI.save`."""
        with self._loop.enter(self._api.save(read=read, silence_s=silence_s)) as (stream, _):
            yield self._loop.iterate(aiter(stream))


class Held:
    """A lock or a semaphore's permit that is held.

    Attributes:
        key: The locked key.
        session: Id of the session that holds it.
        fencing_token: Number that grows from holder to holder; the protected resource can check it.
        handed_over: `lost` was true because of a drain.
    """

    def __init__(
        self, lock: Lock | Semaphore, task: asyncio.Task[None], *, hands_over: bool = False
    ) -> None:
        self.key = lock.key
        self.session = lock.session
        self.fencing_token = lock.fencing_token
        self._lock = lock
        self._task = task
        self._hands_over, self.handed_over = hands_over, False

    @property
    def draining(self) -> bool:
        """True while the host is drained: the holder should finish soon."""
        return self._lock.draining

    @property
    def lost(self) -> bool:
        """True once the lock was lost, or `lead` must hand it over. Check it before each step."""
        self.handed_over |= self._hands_over and self.draining
        return self._lock.lost or self._task.done() or self.handed_over


class RegistryClient:
    """A blocking client of servers or agents; a context manager.

    Calls, arguments and errors are those of the async client.

    Args:
        addresses: As for the async client.
        token: As for the async client.
        timeout_s: Deadline of a call that names none, in seconds.
        attempt_timeout_s: Time limit of one attempt before the next server is tried, in seconds.
        connect_timeout_s: Time limit for a connection, in seconds.
        connections_max: Connections in total; each watch occupies one.
        backoff: Waits between rounds over all servers.
        tls, refuse_hidden, datacenter: As for the async client.

    Raises:
        ConfigurationError: An address is malformed, or their number is out of range.
    """

    def __init__(  # noqa: PLR0913 (settings with defaults, by name)
        self,
        addresses: str | Sequence[str] | Target | None = None,
        *,
        token: str | None = None,
        timeout_s: float = 10.0,
        attempt_timeout_s: float | None = None,
        connect_timeout_s: float = 1.0,
        connections_max: int = 1024,
        backoff: Backoff | None = None,
        tls: SSLContext | TlsOptions | None = None,
        refuse_hidden: bool = False,
        datacenter: str = "",
    ) -> None:
        client = self._client = AsyncClient(
            addresses,
            token=token,
            timeout_s=timeout_s,
            attempt_timeout_s=attempt_timeout_s,
            connect_timeout_s=connect_timeout_s,
            connections_max=connections_max,
            backoff=backoff,
            tls=tls,
            refuse_hidden=refuse_hidden,
            datacenter=datacenter,
        )
        loop = self._loop = BackgroundLoop(client.close)
        self.kv = KV(loop, client.kv)
        self.catalog = Catalog(loop, client.catalog)
        self.health = Health(loop, client.health)
        self.history = History(loop, client.history)
        self.session = Sessions(loop, client.session)
        self.query = Queries(loop, client.query)
        self.coordinate = Coordinates(loop, client.coordinate)
        self.agent = Agent(loop, client.agent)
        self.txn = Transactions(loop, client.txn)
        self.status = StatusCalls(loop, client.status)
        self.operator = Operator(loop, client.operator)
        self.snapshot = Snapshots(loop, client.snapshot)
        self.acl = Acl(loop, client.acl)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections.

        Calls of other threads, and later ones, raise a RuntimeError.
        """
        self._loop.close()

    @contextmanager
    def lock(self, key: str, options: LockOptions | None = None) -> Generator[Held]:
        """Hold a lock while a block runs. `LockLost` is raised at its end if the lock was lost."""
        with self._loop.enter(self._client.lock(key, options)) as (lock, task):
            yield Held(lock, task)

    @contextmanager
    def semaphore(
        self, prefix: str, limit: int, options: LockOptions | None = None
    ) -> Generator[Held]:
        """Hold one of `limit` permits while a block runs. Reports its loss as `lock` does."""
        with self._loop.enter(self._client.semaphore(prefix, limit, options)) as (permit, task):
            yield Held(permit, task)

    def lead[T](self, key: str, work: Callable[[Held], T], options: LockOptions | None = None) -> T:
        """Run `work(lock)` as the async client does. It must return soon after `lock.lost`."""
        campaign = Campaign(self._client, key, options)
        while True:
            with surviving(key), self._loop.enter(campaign.elected()) as (lock, task):
                held = Held(lock, task, hands_over=campaign.hands_over)
                result = work(held)
                if held.handed_over:
                    raise HandedOver(f"lock {key!r} is handed over for maintenance")
                return result

    @contextmanager
    def settings[T](self, prefix: str, kind: type[T]) -> Generator[Live[T]]:
        """Follow settings while a block runs, as the async client does; not in forked children."""
        with self._loop.enter(self._client.settings(prefix, kind)) as (live, _):
            yield live

    @contextmanager
    def registered(
        self, definition: Mapping[str, Any], *, health: own_health.Health | None = None
    ) -> Generator[str]:
        """Register a service with the agent while a block runs; give the id of the instance.

        Args:
            definition: Consul's JSON object of a service.
            health: As for the async client; it is called in another thread.
        """
        threaded = health and functools.partial(own_health.ask, lambda: in_thread(health))
        with self._loop.enter(self._client.registered(definition, health=threaded)) as (found, _):
            yield found
