"""TLS contexts of a proxy: one for its callers, and one for each datacenter that it calls."""

import ssl
from collections.abc import Mapping

from raftreg.config.certificates import in_memory
from raftreg.mesh.proxy_config import PeerBody, caller_datacenters
from raftreg.schema.certificate_json import LeafJson, RootsJson


class TlsContexts:
    """The contexts for one certificate and one set of local roots.

    Contexts with certificates of other datacenters are made at their first use, so `trust` can't
    fail.

    Attributes:
        callers: Datacenters whose services may call, by their trust domains.

    Raises:
        ssl.SSLError, OSError, ValueError: The certificate or the roots can't be used.
    """

    def __init__(self, leaf: LeafJson, roots: RootsJson, peers: Mapping[str, PeerBody]) -> None:
        self._own = leaf["CertPEM"] + "\n" + leaf.get("PrivateKeyPEM", "")
        # Cross-signed roots are not trusted: each peer sends its own with its certificate.
        self._roots = "\n".join(root["RootCert"] for root in roots["Roots"])
        self._domain = roots["TrustDomain"]
        self._made: dict[tuple[str, bool], ssl.SSLContext] = {}
        self.trust(peers)
        self.incoming()
        self.outgoing("")

    def trust(self, peers: Mapping[str, PeerBody]) -> None:
        """Set the other datacenters."""
        granted = [peer for peer in peers.values() if peer.may_call]
        self._peers = peers
        self.callers = caller_datacenters(self._domain, peers)
        self._of_callers = "\n".join((self._roots, *(peer.trusted for peer in granted)))
        used = {self._roots, self._of_callers, *(peer.trusted for peer in peers.values())}
        self._made = {key: context for key, context in self._made.items() if key[0] in used}

    def domains_of(self, datacenter: str) -> frozenset[str]:
        """Return the trust domain of a datacenter ("": this one); empty if it is unknown."""
        if not datacenter:
            return frozenset({self._domain})
        peer = self._peers.get(datacenter)
        return frozenset(() if peer is None else {peer.trust_domain})

    def incoming(self) -> ssl.SSLContext:
        """Return the context for callers."""
        return self._context(self._of_callers, server=True)

    def outgoing(self, datacenter: str) -> ssl.SSLContext:
        """Return the context for the instances of a known datacenter; "": this one."""
        trusted = self._peers[datacenter].trusted if datacenter else self._roots
        return self._context(trusted, server=False)

    def _context(self, trusted: str, *, server: bool) -> ssl.SSLContext:
        if (known := self._made.get((trusted, server))) is not None:
            return known
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.check_hostname = False  # identities are SPIFFE ids: see `ServiceCertificates.check`
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=trusted)
        with in_memory(self._own.encode()) as path:
            context.load_cert_chain(path)
        context.set_alpn_protocols(["http/1.1"])
        if server:  # without session tickets, a client shows its certificate for each connection
            context.num_tickets = 0
            context.options |= ssl.OP_NO_TICKET
        self._made[trusted, server] = context
        return context
