"""Certificate of a service and roots of the mesh, kept up to date by the local agent.

New connections use the newest certificate and roots; existing ones continue until their root is
removed. While a root is being replaced, both are trusted. Private keys are never written to a disk.
"""

import asyncio
import math
import re
import ssl
from base64 import b64decode
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from random import Random
from typing import Any, Final

from raftreg.client.http import Response
from raftreg.client.options import segment
from raftreg.client.retry import Backoff
from raftreg.client.transport.dead_peers import Connected
from raftreg.core.changes import fold
from raftreg.core.mesh.spiffe import parse_service
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.clock_faults import clock_fault
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.tls_contexts import TlsContexts
from raftreg.errors import BadAnswer, Forbidden, RaftregError, Unreachable
from raftreg.mesh.clock_offset import Validity, offset_text
from raftreg.mesh.intention import source_of
from raftreg.mesh.proxy_config import PeerBody
from raftreg.mesh.route import Target
from raftreg.runtime.clock import Clock, SystemClock
from raftreg.schema.certificate_json import LeafJson, RootsJson, validity_s

ROOTS_PATH: Final = "/v1/agent/connect/ca/roots"
LEAF_PATH: Final = "/v1/agent/connect/ca/leaf/"
WAIT_S: Final = 60.0
#: Time after which the same clock fault is logged again.
AGAIN_S: Final = 60.0
_SET_CLOCK: Final = "calls fail because of this: correct the clock, and check that NTP runs"
_CERTIFICATE: Final = re.compile("-----BEGIN CERTIFICATE-----([^-]*)")
BACKOFF: Final = Backoff(first_s=0.1, max_s=5.0)

_log = get_logger(__name__)


class NoCertificate(RaftregError):
    """There is no certificate, or none yet."""

    code = "no_certificate"
    http_status = 503


class WrongPeer(RaftregError):
    """The peer's certificate names another service than the one that was called."""

    code = "wrong_peer"
    http_status = 502


class ServiceCertificates:
    """Certificates of one service, and checks of its peers' certificates.

    Request a context for each new connection, as the certificates change over time.

    Args:
        agent: The local agent.
        service: Service that the certificate names.
        rng: Source of jitter.
        clock: Source of time; None for the system's clock.

    Attributes:
        removals: Number of roots that have left the trust so far.
    """

    def __init__(
        self, agent: AgentClient, service: str, rng: Random, clock: Clock | None = None
    ) -> None:
        self.removals = 0
        self._service = service
        self._clock = clock or SystemClock()
        self._validity: Validity | None = None
        self._log_after_s = -math.inf  # for clock faults, in monotonic seconds
        self._leaf: LeafJson | None = None
        self._roots: RootsJson | None = None
        self._peers: Mapping[str, PeerBody] = {}
        self._contexts: TlsContexts | None = None
        #: Certificates in DER that are no longer trusted.
        self._removed: set[bytes] = set()
        #: Earlier anchors of other datacenters. Their connections stay until a root is removed.
        self._former: dict[str, set[bytes]] = {}
        self._available = asyncio.Event()
        self._watches = (
            _Watch(agent, ROOTS_PATH, self._take_roots, rng),
            _Watch(agent, LEAF_PATH + segment(service), self._take_leaf, rng),
        )

    async def run(self) -> None:
        """Follow certificate and roots until cancelled. Failures of the agent are retried."""
        async with asyncio.TaskGroup() as tasks:
            for watch in self._watches:
                tasks.create_task(watch.run())

    async def first(self) -> None:
        """Wait for the first certificate."""
        await self._available.wait()

    async def wait_for_first(self, limit_s: float) -> float:
        """Wait for the first certificate, for a limited time. Return the time that is left."""
        if self._available.is_set():
            return limit_s
        loop = asyncio.get_running_loop()
        end_s = loop.time() + limit_s
        with suppress(TimeoutError):
            async with asyncio.timeout_at(end_s):
                await self.first()
        return end_s - loop.time()

    def refresh(self) -> None:
        """Request certificate and roots again now."""
        for watch in self._watches:
            watch.restart()

    def trust(self, peers: Mapping[str, PeerBody]) -> None:
        """Set the other datacenters, from the configuration of the proxy."""
        for name in peers.keys() & self._peers.keys():
            before, after = self._peers[name], peers[name]
            if before.trusted != after.trusted:
                self._former[name] = self._former.get(name, set()) | _in_der(before.trusted)
            if after.lacks_root_of(before):
                self._replace(self._former.pop(name), _in_der(after.trusted))
        self._peers = peers
        if self._contexts is not None:
            self._contexts.trust(peers)

    @property
    def valid_before(self) -> str:
        """End of the certificate's validity in RFC 3339 format; "" without a certificate."""
        return self._leaf["ValidBefore"] if self._leaf is not None else ""

    @property
    def serial(self) -> str:
        """Serial number of the certificate; "" without a certificate."""
        return self._leaf["SerialNumber"] if self._leaf is not None else ""

    # -- for connections -----------------------------------------------------------------------

    def incoming(self) -> ssl.SSLContext:
        """Return the context for a connection from a client, which must have a certificate too.

        Raises:
            NoCertificate: There is no certificate yet.
        """
        return self._current().incoming()

    def outgoing(self, datacenter: str = "") -> ssl.SSLContext:
        """Return the context for a connection to an instance. Call `check` after the handshake.

        Args:
            datacenter: Datacenter of the instance; "" for this one.

        Raises:
            NoCertificate: There is no certificate yet, or the datacenter is not joined.
        """
        if datacenter and datacenter not in self._peers:
            raise NoCertificate(f"the datacenter {datacenter!r} is not joined")
        return self._current().outgoing(datacenter)

    def check(self, certificate: dict[str, Any] | None, service: str, datacenter: str = "") -> None:
        """Check that an instance's certificate names the service that was called.

        Args:
            certificate: The certificate, as `SSLObject.getpeercert` returns it.
            service: The service.
            datacenter: Its datacenter; "" for this one.

        Raises:
            WrongPeer: It names another service, or none of that datacenter.
        """
        found = _service(certificate, self._current().domains_of(datacenter))
        if fold(found) != fold(service):  # the registry ignores the letter case of service names
            raise WrongPeer(f"called {service!r}, and {found or 'a stranger'!r} answered")

    def source(self, certificate: dict[str, Any] | None) -> str:
        """Return the service of a caller; "" unless it is local or its datacenter may call."""
        return "" if self._contexts is None else _service(certificate, self._contexts.callers)

    def datacenter(self, certificate: dict[str, Any] | None) -> str:
        """Return the datacenter of a caller by its trust domain; "" if it has no `source`."""
        if self._contexts is None or not self.source(certificate):
            return ""
        return self._contexts.callers[parse_service(_uri(certificate)).trust_domain]

    def refuses(self, certificate: dict[str, Any] | None) -> bool:
        """Return whether a caller has a certificate without a `source`. None: it has no TLS."""
        return certificate is not None and not self.source(certificate)

    def distrusts(self, connection: Connected) -> bool:
        """Return whether the peer of an open connection was verified by a root that is removed.

        The root of a resumed session is unknown. That counts if a removal has happened since.
        """
        if not self._removed or (root := connection.get_extra_info("root")) is None:
            return False
        if root:
            return root in self._removed
        context: ssl.SSLContext = connection.get_extra_info("sslcontext")
        return not self._removed.isdisjoint(context.get_ca_certs(binary_form=True))

    def _replace(self, before: set[bytes], after: set[bytes]) -> None:
        self._removed = (self._removed | before) - after
        self.removals += len(before - after)

    def explain(self, error: Exception, target: Target | None = None) -> str:
        """Describe a failed connection. Name clocks that differ, or a grant that a target lacks.

        A clock fault is also logged, at most once a minute.
        """
        if target is not None and target.remote and "ALERT_UNKNOWN_CA" in str(error):
            return (
                f"{target.datacenter} does not grant {target.service} to this datacenter, or does "
                "not know its CA yet; `raftreg status` tells more"
            )
        fault = ""
        if isinstance(error, ssl.SSLError) and self._validity is not None:
            fault = clock_fault(error, self._validity, self._clock.wall())
        now_s = self._clock.monotonic()
        if fault and now_s >= self._log_after_s:
            self._log_after_s = now_s + AGAIN_S
            _log.error("clocks_differ", service=self._service, reason=fault, remedy=_SET_CLOCK)
        return fault or str(error) or type(error).__name__

    def _current(self) -> TlsContexts:
        if self._contexts is None:
            raise NoCertificate(f"there is no certificate for {self._service!r} yet")
        return self._contexts

    # -- responses of the agent ----------------------------------------------------------------

    def _take_roots(self, response: Response) -> None:
        roots: RootsJson = response.json(RootsJson)
        self._update(self._leaf, roots)

    def _take_leaf(self, response: Response) -> None:
        leaf: LeafJson = response.json(LeafJson)
        self._update(leaf, self._roots)

    def _update(self, leaf: LeafJson | None, roots: RootsJson | None) -> None:
        """Use a certificate and roots for new connections.

        Raises:
            BadAnswer: They can't be used; the previous ones stay.
        """
        if leaf == self._leaf and roots == self._roots:
            return
        if leaf is not None and roots is not None:
            try:
                self._contexts = TlsContexts(leaf, roots, self._peers)
            except (ssl.SSLError, OSError, ValueError) as error:
                raise BadAnswer(f"the certificate or its roots can't be used: {error}") from error
            self._available.set()
            _log.info(
                "certificate_in_use",
                service=self._service,
                serial=leaf["SerialNumber"],
                until=leaf["ValidBefore"],
                roots=len(roots["Roots"]),
            )
        if roots is not None and self._roots is not None:
            self._replace(_of_roots(self._roots), _of_roots(roots))
        if leaf is not None and leaf != self._leaf:
            self._check_clock(leaf)
        self._leaf, self._roots = leaf, roots

    def _check_clock(self, leaf: LeafJson) -> None:
        """Store the validity of a certificate, and log an error if this host's clock is wrong.

        The clock is compared with that of the server that signed the certificate. The certificate
        is used in any case.
        """
        try:
            starts_s, ends_s = validity_s(leaf)
        except ValueError:
            self._validity = None
            return
        self._validity = Validity(starts_s, ends_s, leaf.get("ClockAheadS"))
        ahead_s = self._validity.offset_s(self._clock.wall())
        if ahead_s:
            reason = f"this host's clock is {offset_text(ahead_s)}"
            _log.error("clock_off", service=self._service, reason=reason, remedy=_SET_CLOCK)


class _Watch:
    """Follows one resource of the agent by blocking queries.

    Args:
        agent: The local agent.
        path: Path of the resource.
        take: Receives each new version; raises `RaftregError` for one that can't be used, which is
            then requested again.
        rng: Source of jitter.
    """

    def __init__(
        self, agent: AgentClient, path: str, take: Callable[[Response], None], rng: Random
    ) -> None:
        self._agent = agent
        self._path = path
        self._take = take
        self._rng = rng
        self._index = 0
        self._waiting: asyncio.Timeout | None = None

    def restart(self) -> None:
        """Request the resource again now, whether it has changed or not."""
        self._index = 0
        if self._waiting is not None:
            self._waiting.reschedule(asyncio.get_running_loop().time())
            self._waiting = None

    async def run(self) -> None:
        """Follow the resource until cancelled; repeat failed requests with backoff.

        Of several failures in a row, only the first one with an answer of the agent is logged.
        """
        failures, logged = 0, False
        while True:
            blocking = bool(self._index)
            try:
                await self._request()
                # Only a blocking query shows that the agent is healthy: one that is stopping still
                # answers the others.
                if blocking:
                    failures, logged = 0, False
            except RaftregError as error:
                # `ConfigFollower` logs that the agent can't be reached, or refuses the token.
                if not logged and not isinstance(error, Unreachable | Forbidden):
                    logged = True
                    _log.warning("certificates_not_followed", path=self._path, reason=error.message)
                await asyncio.sleep(BACKOFF.delay_s(failures, self._rng))
                failures += 1

    async def _request(self) -> None:
        """Wait for a new version of the resource, and pass it to `take`.

        Returns without one when `restart` interrupts the wait, or when nothing has changed.

        Raises:
            RaftregError: The request failed, or `take` can't use the new version.
        """
        index, self._index = self._index, 0  # after a failure, the next request does not block
        wait_s = WAIT_S if index else 0.0
        try:
            async with asyncio.timeout(None) as self._waiting:
                params = {"index": index} if index else {}
                response = await self._agent.ask("GET", self._path, params=params, wait_s=wait_s)
        except TimeoutError:
            return  # of `restart`
        finally:
            self._waiting = None
        if not response.index:
            raise BadAnswer(f"{response.address}{self._path}: the response has no index")
        if response.index != index:
            self._take(response)
        self._index = response.index


def _service(certificate: dict[str, Any] | None, trust_domains: Container[str]) -> str:
    """Return the service that a certificate names; "" if it names none of these trust domains."""
    return source_of(_uri(certificate), trust_domains=trust_domains)


def _uri(certificate: dict[str, Any] | None) -> str:
    """Return the identity in a certificate; "" if it has none."""
    uris = [name for kind, name in (certificate or {}).get("subjectAltName", ()) if kind == "URI"]
    # An X509-SVID has exactly one URI. With several it would be unclear which one counts.
    return uris[0] if len(uris) == 1 else ""


def _of_roots(roots: RootsJson) -> set[bytes]:
    return _in_der("".join(each["RootCert"] for each in roots["Roots"]))


def _in_der(pem: str) -> set[bytes]:
    return {b64decode(each) for each in _CERTIFICATE.findall(pem)}
