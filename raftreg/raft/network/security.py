"""Authentication settings of a server: none, a shared key, or mutual TLS.

`Security.plain` checks only protocol and version; use it on loopback and on trusted networks. With
`Security.shared_key` and `Security.mutual_tls`, peers must hold the key, or a certificate that the
cluster's CA signed.
"""

import secrets
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from raftreg.errors import ConfigurationError
from raftreg.raft.network.handshake import NONCE_BYTES, AuthenticationFailed, Handshake, Mode, Side

KEY_BYTES_MIN: Final = 16
#: OpenSSL's codes for a certificate that is not valid yet, and for one that has expired.
_OUT_OF_TIME: Final = frozenset({9, 10})


class TlsPaths(msgspec.Struct, frozen=True):
    """PEM files for mutual TLS; `ca` signed the certificates of all servers."""

    cert: Path
    key: Path
    ca: Path


class Security:
    """Authentication settings of this server. Use one of the three class methods to create it.

    The shared key is never logged and is not part of the repr.
    """

    def __init__(
        self,
        mode: Mode,
        *,
        key: bytes | None = None,
        tls: TlsPaths | None = None,
        datacenter: str = "dc1",
        nonces: Callable[[int], bytes] = secrets.token_bytes,
    ) -> None:
        self.mode = mode
        self._key = key
        self._tls = tls
        self._role_name = f"server.{datacenter}.raftreg"
        self._nonces = nonces
        self._contexts = _tls_contexts(tls) if tls is not None else None

    @classmethod
    def plain(cls) -> "Security":
        """Check only protocol and version: for loopback and trusted networks."""
        return cls(Mode.PLAIN)

    @classmethod
    def shared_key(
        cls, key: bytes, *, nonces: Callable[[int], bytes] = secrets.token_bytes
    ) -> "Security":
        """Authenticate peers and frames by a secret that all servers hold; nothing is encrypted.

        Args:
            key: At least 16 random bytes.
            nonces: Returns the given number of fresh random bytes.

        Raises:
            ConfigurationError: The key is too short.
        """
        if len(key) < KEY_BYTES_MIN:
            raise ConfigurationError(
                f"shared key has {len(key)} bytes, needs at least {KEY_BYTES_MIN}: "
                "make one with `openssl rand -hex 32`"
            )
        return cls(Mode.SHARED_KEY, key=bytes(key), nonces=nonces)

    @classmethod
    def mutual_tls(
        cls,
        cert: str | Path,
        key: str | Path,
        ca: str | Path,
        *,
        datacenter: str = "dc1",
    ) -> "Security":
        """Use TLS 1.3, where each side presents a certificate that `ca` signed.

        The certificate must contain the role name ``server.<datacenter>.raftreg``, or the node name
        in the peer's hello. A peer chooses its node name itself, so the CA must sign certificates
        for servers only.

        Args:
            cert: PEM file with this server's certificate and its chain.
            key: PEM file with the private key.
            ca: PEM file with the CA certificate of all servers.
            datacenter: Datacenter in the role name.

        Raises:
            ConfigurationError: A file is missing or can't be used.
        """
        return cls(
            Mode.MUTUAL_TLS,
            tls=TlsPaths(Path(cert), Path(key), Path(ca)),
            datacenter=datacenter,
        )

    def __repr__(self) -> str:
        return f"Security(mode={self.mode.name.lower()})"

    def reload(self) -> None:
        """Read the TLS files again, for new connections; does nothing in the other modes.

        Raises:
            ConfigurationError: A file can't be used; the certificates loaded before stay in use.
        """
        if self._tls is not None:
            self._contexts = _tls_contexts(self._tls)

    def tls_context(self, side: Side) -> ssl.SSLContext | None:
        """Return the TLS context for a new connection; None without TLS."""
        if self._contexts is None:
            return None
        return self._contexts[side]

    def handshake(self, side: Side, self_id: str) -> Handshake:
        """Create one side of a handshake, with a fresh nonce."""
        return Handshake(
            side=side,
            mode=self.mode,
            self_id=self_id,
            key=self._key,
            nonce=self._nonces(NONCE_BYTES),
        )

    def check_certificate(self, certificate: Mapping[str, Any] | None, node: str) -> None:
        """Check the name in a peer's certificate. TLS has verified its chain already.

        Args:
            certificate: Result of `ssl.SSLSocket.getpeercert`; None without TLS.
            node: Node name in the peer's hello.

        Raises:
            AuthenticationFailed: The certificate has no allowed subject alternative name.
        """
        if self.mode is not Mode.MUTUAL_TLS:
            return
        allowed = {self._role_name, node.lower()}
        names = [
            value.lower()
            for kind, value in (certificate or {}).get("subjectAltName", ())
            if kind == "DNS"
        ]
        if allowed.isdisjoint(names):
            raise AuthenticationFailed(
                f"certificate is for {', '.join(names) or 'no name'}, "
                f"needs one of {', '.join(sorted(allowed))}"
            )


def tls_failure(error: ssl.SSLError) -> AuthenticationFailed:
    """Return the error for a failed TLS connection, with the remedy if a clock may be wrong."""
    if not isinstance(error, ssl.SSLCertVerificationError):
        return AuthenticationFailed(f"TLS: {error}")
    remedy = ""
    if error.verify_code in _OUT_OF_TIME:
        remedy = ": renew it, or correct the clock of this server or of its peer"
    return AuthenticationFailed(f"TLS: {error.verify_message}{remedy}")


def _tls_contexts(paths: TlsPaths) -> dict[Side, ssl.SSLContext]:
    protocols = {Side.DIALLER: ssl.PROTOCOL_TLS_CLIENT, Side.LISTENER: ssl.PROTOCOL_TLS_SERVER}
    return {side: _tls_context(protocol, paths) for side, protocol in protocols.items()}


def _tls_context(protocol: int, paths: TlsPaths) -> ssl.SSLContext:
    """Create the TLS context for one side. Raises `ConfigurationError` if a file can't be used."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Servers are dialled by address, so names are checked against role and node, not host.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    # Trust every certificate in the CA file, also an intermediate CA, as Go and curl do.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(paths.ca)
    except (OSError, ssl.SSLError) as error:
        raise ConfigurationError(f"cannot use the CA certificate {paths.ca}: {error}") from error
    try:
        context.load_cert_chain(paths.cert, paths.key, password=_no_password)
    except (OSError, ssl.SSLError, ValueError) as error:
        raise ConfigurationError(
            f"cannot use the certificate {paths.cert} with the key {paths.key}: {error}"
        ) from error
    return context


def _no_password() -> bytes:
    """Fail for an encrypted key; OpenSSL would otherwise ask on the terminal."""
    raise ValueError("the key is encrypted, and a server can't ask for its passphrase")
