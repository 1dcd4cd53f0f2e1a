"""TLS contexts for outside services."""

import os
import ssl
from typing import Final

from raftreg.caches import KIB, MIB, Cache
from raftreg.config.certificates import client_context
from raftreg.mesh.outside import OutsideTls

#: Memory of a context, and of each certificate that it trusts.
_CONTEXT_BYTES, _CERTIFICATE_BYTES = 32 * KIB, 5 * KIB

_contexts: Final[Cache[object, ssl.SSLContext]] = Cache("outside_contexts", 8 * MIB)


def outside_context(tls: OutsideTls, *, http2: bool = False) -> ssl.SSLContext:
    """Return a context that verifies the server's name. Changed files are read again.

    With `http2` the context offers `h2` by ALPN, as HTTP/2 over TLS requires (RFC 9113, 3.2).

    Raises:
        ConfigurationError: A file can't be used; the text names it.
    """
    trusted = tls.ca_file or ssl.get_default_verify_paths().cafile or ""
    key = http2, *((path, _version(path)) for path in (trusted, tls.cert_file, tls.key_file))
    context = _contexts.get(key)
    if context is None:
        context = client_context(
            ca_file=tls.ca_file, cert_file=tls.cert_file, key_file=tls.key_file
        )
        if http2:
            context.set_alpn_protocols(["h2"])
        # Servers may ask for the certificate only for some paths. HTTP/2 forbids that (RFC 8740).
        context.post_handshake_auth = bool(tls.cert_file) and not http2
        count = context.cert_store_stats()["x509"]
        _contexts.put(key, context, _CONTEXT_BYTES + _CERTIFICATE_BYTES * count)
    return context


def tls_failure(tls: OutsideTls, error: Exception) -> str:
    """Describe an error of `outside_context` or of the handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        trusted = tls.ca_file or "the system's roots"
        return f"no valid certificate for {tls.name} by {trusted}: {error.verify_message}"
    return f"no TLS with {tls.name}: {error}"


def _version(path: str) -> tuple[int, ...]:
    """Return numbers that change with the content of a file; none if it is missing."""
    try:
        status = os.stat(path)  # noqa: PTH116 - `Path("")` is the working directory
    except OSError, ValueError:
        return ()
    return status.st_ino, status.st_ctime_ns, status.st_size
