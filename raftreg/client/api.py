"""`RegistryClient`: the client's public class, composed of the request loop and the API classes."""

from __future__ import annotations  # `inspect.signature` must not need aiohttp

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import cached_property
from random import Random, SystemRandom
from ssl import SSLContext
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from raftreg.client.access.defaults import Target, find_target
from raftreg.client.access.tokens import TokenFile
from raftreg.client.acl import AclAPI
from raftreg.client.agent import AgentAPI
from raftreg.client.cluster import OperatorAPI, SnapshotAPI, StatusAPI, TxnAPI
from raftreg.client.discovery import CatalogAPI, CoordinateAPI, HealthAPI
from raftreg.client.http import TOKEN_HEADER, Dial, HttpTransport, Tunnel
from raftreg.client.kv import KVAPI
from raftreg.client.liveness.own_health import Health
from raftreg.client.lock import Lock, LockOptions
from raftreg.client.prepared_queries import QueryAPI
from raftreg.client.requester import Requester
from raftreg.client.retry import DEFAULT_HTTPS_PORT, DEFAULT_PORT, AddressPool, Backoff
from raftreg.client.semaphore import Semaphore
from raftreg.client.sessions import SessionAPI
from raftreg.client.tls import ClientTls, TlsOptions, client_tls
from raftreg.client.watch import Live
from raftreg.runtime.clock import Clock, SystemClock

if TYPE_CHECKING:
    import aiohttp

    from raftreg.client.history.api import HistoryAPI


class RegistryClient(Requester):
    """A client of servers or agents; an async context manager.

    Args:
        addresses: "host:port", "http(s)://host:port" or "unix:///path"; a list of 1 to 64, or a
            text with commas between them. None: those in RAFTREG_HTTP_ADDR or CONSUL_HTTP_ADDR, or
            those that `raftreg join` wrote, or else 127.0.0.1. The port is 8500 when left out. It
            is 8501 if `tls` is a `TlsOptions`, or if the environment sets TLS. A `Target` also
            stands for `token` and `tls`.
        token: Sent as `X-Consul-Token`; "" for none. None: as set by the environment, or else
            the token that this user has from `raftreg grant` or `raftreg join`.
        timeout_s: Deadline of a call that names none, in seconds, for all its attempts together.
        attempt_timeout_s: Time limit of one attempt before the next server is tried, in seconds.
            It holds for calls that may be repeated, and only when there is another server. None: 3
            for reads, 5 for writes.
        hedges: Above 0, an attempt goes on after that limit, beside the next one, and the first
            response counts. A call has up to this many attempts at a server, even the only one.
        connect_timeout_s: Time limit for a connection, in seconds.
        connections_max: Connections in total; each watch occupies one.
        backoff: Waits between rounds over all servers.
        tls: Certificates for https; addresses without a scheme then mean https. None: as set by the
            environment, see `TlsOptions.from_environment`.
        clock: Source of time.
        rng: Source of jitter and of the order of servers.
        session: An aiohttp session to use; it is not closed.
        dial: Returns a connected socket, for a server in this process. None: connect to the
            addresses.
        tunnel: Carries the connections, for an agent. None: each is a TCP connection.
        may_be_empty: Accept an empty list of addresses. Requests wait until `add` is called.
        refuse_hidden: Raise `Forbidden` for a list that may be empty only because of the token.
        datacenter: Sent as `?dc=` with each request that names no other; "": the own datacenter.
            The calls of `agent` never go to another datacenter.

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
        hedges: int = 0,
        connect_timeout_s: float = 1.0,
        connections_max: int = 1024,
        backoff: Backoff | None = None,
        tls: SSLContext | TlsOptions | ClientTls | None = None,
        clock: Clock | None = None,
        rng: Random | None = None,
        session: aiohttp.ClientSession | None = None,
        dial: Dial | None = None,
        tunnel: Tunnel | None = None,
        may_be_empty: bool = False,
        refuse_hidden: bool = False,
        datacenter: str = "",
    ) -> None:
        rng = rng or SystemRandom()
        target = addresses if isinstance(addresses, Target) else find_target(addresses, tls, token)
        self._addresses = addresses = target.addresses
        secured, token = client_tls(target.tls), target.token()
        https = secured.enabled and not isinstance(tls, SSLContext)
        super().__init__(
            transport=HttpTransport(
                connect_timeout_s=connect_timeout_s,
                connections_max=connections_max,
                tls=secured,
                session=session,
                dial=dial,
                tunnel=tunnel,
            ),
            pool=AddressPool(
                addresses,
                rng,
                tls=secured.enabled,
                https_port=DEFAULT_HTTPS_PORT if https else DEFAULT_PORT,
                may_be_empty=may_be_empty,
            ),
            headers={TOKEN_HEADER: token} if token else {},
            clock=clock or SystemClock(),
            rng=rng,
            backoff=backoff or Backoff(),
            timeout_s=timeout_s,
            attempt_timeout_s=attempt_timeout_s,
            hedges=hedges,
        )
        self._file, self.refuse_hidden = target.file, refuse_hidden
        self.datacenter = datacenter
        if isinstance(target.token, TokenFile):  # a login replaces it, and a grant may come later
            self.token_file = target.token
            self._headers = lambda: {TOKEN_HEADER: found} if (found := target.token()) else {}
        self.kv = KVAPI(self)
        self.catalog = CatalogAPI(self)
        self.health = HealthAPI(self)
        self.session = SessionAPI(self)
        self.query = QueryAPI(self)
        self.coordinate = CoordinateAPI(self)
        self.agent = AgentAPI(self)
        self.txn = TxnAPI(self)
        self.status = StatusAPI(self)
        self.operator = OperatorAPI(self)
        self.snapshot = SnapshotAPI(self)
        self.acl = AclAPI(self)

    @cached_property
    def history(self) -> HistoryAPI:
        """Changes and former states of the registry."""
        from raftreg.client.history.api import HistoryAPI  # noqa: PLC0415  # not for agents

        return HistoryAPI(self)

    async def __aenter__(self) -> Self:
        self._transport.reopen()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    def lock(self, key: str, options: LockOptions | None = None) -> Lock:
        """Return a lock on a key, to be entered with `async with`.

        The body is cancelled and `LockLost` raised when the lock is lost while it runs.
        """
        return Lock(self, key, options or LockOptions())

    def semaphore(self, prefix: str, limit: int, options: LockOptions | None = None) -> Semaphore:
        """Return a semaphore under a prefix, to be entered with `async with`.

        The body is cancelled and `LockLost` raised when the permit is lost while it runs.

        Raises:
            InvalidRequest: The limit is not between 1 and 10,000.
        """
        return Semaphore(self, prefix, limit, options or LockOptions())

    async def lead[T](
        self, key: str, work: Callable[[Lock], Awaitable[T]], options: LockOptions | None = None
    ) -> T:
        """Run `work(lock)` while this client holds a lock, until it returns; return its result.

        The work is cancelled when the lock is lost or the host is drained. Then, or after it has
        failed by an outage, the client campaigns and runs it again. Its other errors end the loop.

        Raises:
            Forbidden: The token may not read the key at the start. Later refusals are logged.
            Conflict: The lock was not free within `wait_s`, or its key holds other data.
        """
        from raftreg.client.leader import Campaign, surviving  # noqa: PLC0415  # not for commands

        campaign = Campaign(self, key, options)
        while True:
            with surviving(key):
                async with campaign.elected() as lock, lock.until_drained():
                    return await work(lock)

    def settings[T](self, prefix: str, kind: type[T]) -> AbstractAsyncContextManager[Live[T]]:
        """Load settings before a block starts, and keep their `value` up to date while it runs.

        Later errors are logged, and the last valid value stays.

        Args:
            prefix: Folder with a key for each field: text, or JSON for lists and objects. A missing
                key means the field's default. Other keys are ignored.
            kind: A dataclass or a `msgspec.Struct`.

        Raises:
            ConfigurationError: A value is invalid, or a field without a default has no key.
            Forbidden: The token may not read all keys of the folder.
        """
        from raftreg.client.settings import settings  # noqa: PLC0415  # not for commands

        return settings(self, prefix, kind)

    def registered(
        self, definition: Mapping[str, Any], *, health: Health | None = None
    ) -> AbstractAsyncContextManager[str]:
        """Register a service with the agent while a block runs, and deregister it afterwards.

        TTL checks in the definition are updated three times per TTL. The service is registered
        again if the agent loses it. If several processes of this host and user register the same
        id, as the workers of a server do, only the last of them deregisters it.

        Args:
            definition: Consul's JSON object of a service (Name, ID, Port, Check, …).
            health: Returns the status of the TTL checks, see `Health`; None: always passing.

        Returns:
            A context manager that gives the id of the instance.
        """
        from raftreg.client.registration import registered  # noqa: PLC0415  # not for commands

        return registered(self, definition, health=health, agent_name=" ".join(self._addresses))
