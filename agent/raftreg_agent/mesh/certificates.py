"""Root and leaf certificates of the mesh, for the services of this host.

The agent creates the key of a leaf and keeps it only in memory; a server signs the certificate. A
leaf is renewed after about two thirds of its life, and at once when there is a new root or when it
is not valid yet, since a clock was ahead at its signing. If the renewal fails, the old leaf is
served until it expires.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from random import Random

import msgspec
import structlog

from raftreg.caches import MIB, Cache
from raftreg.client.api import RegistryClient
from raftreg.client.http import TOKEN_HEADER
from raftreg.client.options import Params
from raftreg.client.retry import Backoff
from raftreg.config.certificate_ends import last_end_s
from raftreg.core.access.records import ANONYMOUS_SECRET
from raftreg.core.changes import Topic
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.errors import BadAnswer, Forbidden, InvalidRequest, NotProposed, RaftregError
from raftreg.http.reads.watch import WatchHub
from raftreg.mesh.clock_offset import BACKDATED_S
from raftreg.problems import Problem
from raftreg.problems.thresholds import Failures
from raftreg.runtime.clock import Clock
from raftreg.schema.certificate_json import LeafJson, RootsJson, validity_s
from raftreg.wording import listed
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.mesh.leaf_keys import new_key
from raftreg_agent.parts import Context, Parts

ROOTS_PATH = "/v1/connect/ca/roots"
SIGN_PATH = "/v1/internal/connect/sign"
LEAVES_BYTES_MAX = 4 * MIB  #: over 1,000 leaves
WAITERS_MAX = 10_000
FOLLOW_S = 60.0
RETRY_S = 1.0
#: A request that waits for a new leaf reads the wall clock this often, since that may be set.
CLOCK_EVERY_S = 5.0
DEADLINE_S = 3.0  #: time limit for a response, besides the wait of a blocking query
RENEW_AFTER = (0.6, 0.75)  #: a leaf is renewed after a random share of its life between these
#: A new leaf is not renewed for this share of its life, at most a minute, by monotonic time. If the
#: wall clock is days ahead of the servers', every request would otherwise have a new leaf signed.
REST_SHARE, REST_S_MAX = 0.1, 60.0
BACKOFF = Backoff(first_s=0.1, max_s=5.0)
ROOTS_CHANGED: Topic = ("roots", "")

log = structlog.get_logger(__name__)


class Leaf(msgspec.Struct, frozen=True):
    """A leaf certificate in memory.

    Attributes:
        json: Response of the API, with the private key.
        root: Id of the root that signed it.
        renew_s: Time to renew it, in seconds since the Unix epoch.
        starts_s, ends_s: Its validity, in seconds since the Unix epoch.
        signed_s: Monotonic time of its arrival.
        retry_s: While it is not valid yet, it is renewed after this time. That doubles with each
            leaf that arrives too early, since it may be the clock of this host that is wrong.
    """

    json: LeafJson
    root: str
    renew_s: float
    starts_s: float
    ends_s: float
    signed_s: float
    retry_s: float

    def __repr__(self) -> str:
        return f"Leaf({self.json['Service']!r}, {self.json['SerialNumber']})"


class Roots(msgspec.Struct, frozen=True):
    """The root certificates and their index."""

    index: int
    json: RootsJson


def setup(context: Context, parts: Parts, uplink: Uplink) -> MeshCertificates:
    """Follow the roots of the mesh, and get certificates for the services of this host."""
    datacenter = context.settings.datacenter
    certificates = MeshCertificates(uplink.client, datacenter, context.clock, context.rng)
    parts.loop("mesh roots", certificates.run)
    parts.problems(certificates.problems)
    parts.on_stop(lambda: certificates.hub.close(NotProposed("the agent is stopping")))
    return certificates


class MeshCertificates:
    """Fetches and renews the certificates of this host's services.

    Args:
        client: Client for the servers.
        datacenter: Datacenter in the services' identities.
        clock: Source of time.
        rng: Spreads renewals.

    Attributes:
        hub: Wakes requests that wait for new roots or leaves. Once closed, they fail.
    """

    def __init__(self, client: RegistryClient, datacenter: str, clock: Clock, rng: Random) -> None:
        self.hub = WatchHub(WAITERS_MAX)
        self._client = client
        self._datacenter = datacenter
        self._clock = clock
        self._rng = rng
        self._wanted = asyncio.Event()
        self._roots: Roots | None = None
        #: Monotonic time since which no server answers; None while the roots are followed.
        self._silent_since_s: float | None = None
        self._leaves: Cache[str, Leaf] = Cache("last_certificates", LEAVES_BYTES_MAX, expires=False)
        #: Services whose last renewal failed.
        self._not_renewed: set[str] = set()
        #: For each service a lock, which lets one leaf be signed at a time, and the number of its
        #: users.
        self._signing: dict[str, tuple[asyncio.Lock, int]] = {}
        self._failures = Failures[str](clock.monotonic)
        self._fetching = asyncio.Lock()
        self._making_key = asyncio.Lock()  # each key may take a process
        self._roots_changed: list[Callable[[], None]] = []

    def on_roots(self, callback: Callable[[], None]) -> None:
        """Add a callback for new roots."""
        self._roots_changed.append(callback)

    def trust_domain(self) -> str:
        """Return the trust domain; "" before the first roots.

        Start to fetch the roots in that case.
        """
        self._wanted.set()
        return "" if self._roots is None else self._roots.json["TrustDomain"]

    def age_s(self) -> float:
        """Return the seconds since the last contact with a server; 0 while roots are followed."""
        return (
            0.0 if self._silent_since_s is None else self._clock.monotonic() - self._silent_since_s
        )

    def problems(self) -> Iterator[Problem]:
        """Yield the services that keep getting no certificate.

        Missing servers and an expired root have their own problems, and are not repeated.
        """
        failing, now_s = self._failures.lasting(), self._clock.wall()
        if not failing or self._roots is None or self._silent_since_s is not None:
            return
        active = (root["RootCert"] for root in self._roots.json["Roots"] if root["Active"])
        if (last_end_s("".join(active)) or math.inf) <= now_s:
            return
        leaves = [self._leaves.get(service) for service in failing]
        yield Problem(
            "mesh_certificate_failing",
            f"The agent gets no new mesh certificate for {listed(sorted(failing))}: "
            f"{failing[min(failing)]}. Without a valid one, calls through the sidecar fail.",
            "Mend that; the agent tries again.",
            warning=all(leaf is not None and leaf.ends_s > now_s for leaf in leaves),
        )

    async def run(self) -> None:
        """Follow the roots until cancelled. Begin when they are first needed."""
        await self._wanted.wait()
        failures = 0
        while True:
            try:
                await self._fetch_roots(0 if self._roots is None else self._roots.index)
                failures, self._silent_since_s = 0, None
            except RaftregError as error:
                failures += 1
                if failures == 1:
                    self._silent_since_s = self._clock.monotonic()
                    log.info("roots_not_followed", error=error.message)
                await asyncio.sleep(BACKOFF.delay_s(failures, self._rng))

    async def roots(self, index: int = 0, wait_s: float = 0.0) -> Roots:
        """Return the roots. If `index` is the present one, wait up to `wait_s` for newer ones.

        Raises:
            RaftregError: There are none in memory, and no server answers.
        """
        self._wanted.set()
        found = self._roots
        if found is None:
            async with self._fetching:
                found = self._roots or await self._fetch_roots(0)
        until_s = self._clock.monotonic() + wait_s
        while index == found.index and await self.hub.wait(
            [ROOTS_CHANGED], until_s - self._clock.monotonic()
        ):
            found = self._roots or found
        return found

    async def leaf(
        self, service: str, index: int = 0, wait_s: float = 0.0, *, token: str = ANONYMOUS_SECRET
    ) -> LeafJson:
        """Return the leaf of a service.

        Args:
            service: The service.
            index: If this is the index of the present leaf, wait for a newer one.
            wait_s: Longest wait in seconds.
            token: Token of the caller, which needs `service:write`. The server checks it before it
                signs; for leaves in memory the caller of this method does.

        Raises:
            RaftregError: There is none in memory, and no server answers.
        """
        until_s = self._clock.monotonic() + wait_s
        while True:
            leaf = await self._current(service, token)
            left_s = until_s - self._clock.monotonic()
            if leaf.json["ModifyIndex"] != index or left_s <= 0:
                return leaf.json
            now_s = self._clock.wall()
            # A leaf that is still due could not be renewed just now.
            due_s = RETRY_S if self._is_due(leaf, now_s) else leaf.renew_s - now_s
            await self.hub.wait([ROOTS_CHANGED], min(left_s, max(due_s, RETRY_S), CLOCK_EVERY_S))

    async def _current(self, service: str, token: str) -> Leaf:
        """Return a leaf that need not be renewed yet, or an older one if the renewal fails."""
        roots = await self.roots()
        async with self._lock(service):
            leaf = self._leaves.get(service)
            now_s = self._clock.wall()
            if leaf is not None and not self._is_due(leaf, now_s):
                return leaf
            try:
                return await self._sign(service, roots, leaf, token)
            except RaftregError as error:
                is_bad_request = leaf is None and isinstance(error, Forbidden | InvalidRequest)
                if not is_bad_request and self._silent_since_s is None:
                    self._failures.note(service, error.message)
                if leaf is None or leaf.ends_s <= now_s:
                    raise
                if service not in self._not_renewed:
                    log.warning("leaf_not_renewed", service=service, error=error.message)
                self._not_renewed.add(service)
                return leaf

    @asynccontextmanager
    async def _lock(self, service: str) -> AsyncIterator[None]:
        """Hold the lock of a service.

        It is deleted with its last user, so that unknown names leave nothing.
        """
        lock, users = self._signing.get(service) or (asyncio.Lock(), 0)
        self._signing[service] = lock, users + 1
        try:
            async with lock:
                yield
        finally:
            _, users = self._signing[service]
            if users > 1:
                self._signing[service] = lock, users - 1
            else:
                del self._signing[service]

    def _is_due(self, leaf: Leaf, now_s: float) -> bool:
        """Return whether to renew a leaf: before its start, near its end, or for a new root."""
        active = self._roots.json["ActiveRootID"] if self._roots is not None else leaf.root
        if leaf.root != active:
            return True
        age_s = self._clock.monotonic() - leaf.signed_s
        if now_s < leaf.starts_s:
            return age_s >= leaf.retry_s
        rest_s = min((leaf.ends_s - leaf.starts_s) * REST_SHARE, REST_S_MAX)
        return now_s >= leaf.renew_s and age_s >= rest_s

    async def _sign(self, service: str, roots: Roots, previous: Leaf | None, token: str) -> Leaf:
        """Create a key, have a server sign its certificate, and keep both in memory.

        The index of the new leaf is higher than that of the previous one, even if the server's is
        not: waiting clients compare it.

        Raises:
            RaftregError: No server signed it, or cryptography can't be loaded.
        """
        identity = ServiceIdentity(roots.json["TrustDomain"], self._datacenter, service)
        async with self._making_key:
            key, csr = await asyncio.to_thread(new_key, identity)
        response = await self._client.request(
            "PUT",
            SIGN_PATH,
            json={"CSR": csr},
            headers={TOKEN_HEADER: token},
            deadline_s=DEADLINE_S,
        )
        signed: LeafJson = response.json(LeafJson)
        starts_s, ends_s = validity_s(signed)
        index, retry_s = signed["ModifyIndex"], RETRY_S
        if previous is not None:
            index = max(index, previous.json["ModifyIndex"] + 1)
            retry_s = min(max(2 * previous.retry_s, RETRY_S), REST_S_MAX)
        ahead_s = self._clock.wall() - starts_s - BACKDATED_S
        signed["ClockAheadS"] = round(ahead_s, 1)
        signed["PrivateKeyPEM"] = key
        signed["ModifyIndex"] = index
        leaf = Leaf(
            json=signed,
            root=roots.json["ActiveRootID"],
            renew_s=starts_s + (ends_s - starts_s) * self._rng.uniform(*RENEW_AFTER),
            starts_s=starts_s,
            ends_s=ends_s,
            signed_s=self._clock.monotonic(),
            retry_s=retry_s if self._clock.wall() < starts_s else 0.0,
        )
        for name, other in self._leaves.items():
            if other.ends_s < starts_s:  # an expired leaf helps in no outage
                self._leaves.pop(name)
        self._leaves.put(service, leaf)
        self._not_renewed = {each for each in self._not_renewed - {service} if each in self._leaves}
        self._failures.note(service, "")
        return leaf

    async def _fetch_roots(self, index: int) -> Roots:
        """Fetch the roots from a server; publish them if they changed.

        Args:
            index: Wait up to `FOLLOW_S` for roots with another index; 0: do not wait.

        Raises:
            RaftregError: No server answers, or the response is invalid.
        """
        wait_s = FOLLOW_S if index else 0.0
        params: Params = {"index": index, "wait": f"{FOLLOW_S:g}s"} if index else {}
        response = await self._client.request(
            "GET",
            ROOTS_PATH,
            params=params,
            wait_s=wait_s,
            deadline_s=DEADLINE_S + wait_s * 17 / 16,
        )
        found = Roots(response.index, response.json(RootsJson))
        if not found.index:
            raise BadAnswer(f"{response.address}: roots without an index")
        if found != self._roots:
            self._roots = found
            self.hub.publish([ROOTS_CHANGED])
            for callback in self._roots_changed:
                callback()
        return found
