"""TLS contexts of probes."""

import ssl

from raftreg.config.certificates import client_context
from raftreg.schema.catalog.checks import CheckDefinition


class ProbeTls:
    """Two TLS contexts, with and without verification of certificates.

    They are built once, because loading the system's certificates takes tens of milliseconds.

    Args:
        protocols: Application protocols to offer (ALPN), such as `h2`.
    """

    def __init__(self, *protocols: str) -> None:
        self._protocols = protocols
        self._contexts: dict[bool, ssl.SSLContext] = {}

    def context(self, check: CheckDefinition) -> ssl.SSLContext:
        """Return the context for a check. `tls_skip_verify` turns verification off."""
        if check.tls_skip_verify not in self._contexts:
            self._contexts[check.tls_skip_verify] = self._build(verify=not check.tls_skip_verify)
        return self._contexts[check.tls_skip_verify]

    def _build(self, *, verify: bool) -> ssl.SSLContext:
        context = client_context(verify=verify)
        if self._protocols:
            context.set_alpn_protocols(list(self._protocols))
        return context
