"""Authentication settings of a server: none, a shared key, or mutual TLS.

`Security.plain` checks only protocol and version; use it on loopback and on trusted networks. With
`Security.shared_key` and `Security.mutual_tls`, peers must hold the key, or a certificate that the
cluster's CA signed.
"""

import os
import secrets
import ssl
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from raftreg.config.certificate_ends import End, chain_ends
from raftreg.config.certificates import for_openssl
from raftreg.config.text_files import read_all, read_plain_pem
from raftreg.decoding import file_text
from raftreg.errors import ConfigurationError
from raftreg.raft.network.credentials import Credentials
from raftreg.raft.network.handshake import NONCE_BYTES, AuthenticationFailed, Handshake, Mode, Side

KEY_BYTES_MIN: Final = 16
_KEY_FILE_BYTES_MAX = 1 << 20
#: OpenSSL's codes for a certificate that is not valid yet, and for one that has expired.
_OUT_OF_TIME: Final = frozenset({9, 10})
#: OpenSSL's codes for a certificate that no trusted CA has signed.
_OTHER_CA: Final = frozenset({2, 7, 19, 20, 21})
_OTHER_CA_REMEDY: Final = (
    ": the two servers trust different CAs. If the CA is being changed, let every server trust "
    "both CAs, and reload it, until all have a certificate of the new one"
)


class TlsPaths(msgspec.Struct, frozen=True):
    """PEM files for mutual TLS; `ca` signed the certificates of all servers."""

    cert: Path
    key: Path
    ca: Path


class Security:
    """Authentication settings of this server. Use one of the class methods to create it.

    Shared keys are never logged and are not part of the repr.

    Attributes:
        credentials: Fingerprints of the keys or CAs in force; `reload` replaces them.
        ends: When the certificate in force and its CAs expire.
    """

    def __init__(
        self,
        mode: Mode,
        *,
        keys: Sequence[bytes] = (),
        key_file: Path | None = None,
        tls: TlsPaths | None = None,
        datacenter: str = "dc1",
    ) -> None:
        self.mode = mode
        self._keys = keys
        self._key_file = key_file
        self._tls = tls
        self._role_name = f"server.{datacenter}.raftreg"
        self._contexts: dict[Side, ssl.SSLContext] | None = None
        self.credentials = Credentials.of_keys(keys)
        self.ends: list[End] = []
        self.reload()

    @classmethod
    def plain(cls) -> Security:
        """Check only protocol and version: for loopback and trusted networks."""
        return cls(Mode.PLAIN)

    @classmethod
    def shared_key_file(cls, path: Path) -> Security:
        """Authenticate peers and frames by a secret that all servers hold; nothing is encrypted.

        The key in `FILE.next` is used, too, while that file exists. A key is any bytes, also
        several lines, so a second key needs a file of its own. A pipe can be read only once:
        `reload` keeps its key.

        Raises:
            ConfigurationError: A file can't be read, or its key is too short.
        """
        if os.path.isfile(path):  # noqa: PTH113 - `Path.is_file` raises for some errors
            return cls(Mode.SHARED_KEY, key_file=path)
        return cls(Mode.SHARED_KEY, keys=_read_key(path))

    @classmethod
    def mutual_tls(
        cls,
        cert: str | Path,
        key: str | Path,
        ca: str | Path,
        *,
        datacenter: str = "dc1",
    ) -> Security:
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
        """Read the files of keys or certificates again; `rotation.py` renews open connections.

        Raises:
            ConfigurationError: A file can't be used; what was loaded before stays in use.
        """
        if self._tls is not None:
            self._contexts, self.credentials = _tls_contexts(self._tls), _describe(self._tls)
            self.ends = chain_ends(str(self._tls.cert), str(self._tls.ca))
        elif self._key_file is not None:
            self._keys = _read_keys(self._key_file)
            self.credentials = Credentials.of_keys(self._keys)

    def tls_context(self, side: Side) -> ssl.SSLContext | None:
        """Return the TLS context for a new connection; None without TLS."""
        if self._contexts is None:
            return None
        return self._contexts[side]

    def handshake(
        self, side: Side, self_id: str, *, peer_accepts: Collection[str] = (), refusals: int = 0
    ) -> Handshake:
        """Create one side of a handshake, with a fresh nonce.

        Args:
            side: End of the connection.
            self_id: Id of this server.
            peer_accepts: Fingerprints of the peer's keys, if known: a dialler takes one of these.
            refusals: Number of times that the peer has refused: a dialler takes its keys in turn.
        """
        keys = self._keys
        if keys and side is Side.DIALLER:
            named = zip(self.credentials.accepts, keys, strict=True)
            keys = [key for name, key in named if name in peer_accepts] or keys
            keys = [keys[refusals % len(keys)]]
        return Handshake(
            side=side,
            mode=self.mode,
            self_id=self_id,
            key=keys[0] if keys else None,
            other_keys=keys[1:],
            nonce=secrets.token_bytes(NONCE_BYTES),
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
        allowed = {self._role_name.lower(), node.lower()}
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
    """Return the error for a failed TLS connection, with the remedy for a wrong clock or CA."""
    if not isinstance(error, ssl.SSLCertVerificationError):
        remedy = _OTHER_CA_REMEDY if "ALERT_UNKNOWN_CA" in str(error) else ""
        return AuthenticationFailed(f"TLS: {error}{remedy}")
    remedy = _OTHER_CA_REMEDY if error.verify_code in _OTHER_CA else ""
    if error.verify_code in _OUT_OF_TIME:
        remedy = ": renew it, or correct the clock of this server or of its peer"
    return AuthenticationFailed(f"TLS: {error.verify_message}{remedy}")


def _read_keys(path: Path) -> list[bytes]:
    """Read the shared key, and the next one if there is one; errors as in `_read_key`."""
    keys, next_path = _read_key(path), path.with_name(f"{path.name}.next")
    return list(dict.fromkeys([*keys, *_read_key(next_path)])) if next_path.exists() else keys


def _read_key(path: Path) -> list[bytes]:
    """Read a shared key: the bytes of the file, and then its text if that differs.

    The text is the same however an editor has saved it. The bytes come first, since version 0.2
    knows only them, with a byte order mark as part of the key.

    Raises:
        ConfigurationError: The file can't be read, or the key is too short.
    """
    try:
        with path.open("rb") as file:
            data = read_all(file, _KEY_FILE_BYTES_MAX, f"encrypt_key_file {path}")
    except OSError as error:
        raise ConfigurationError(
            f"encrypt_key_file {path} can't be read: {error.strerror}"
        ) from error
    key, text = _checked(data.strip(), f"shared key in {path}"), _key_text(data)
    return [key, text] if text != key and len(text) >= KEY_BYTES_MIN else [key]


def _key_text(data: bytes) -> bytes:
    """Return a key in UTF-8, without white space around its lines; b"" if it is not text."""
    try:
        lines = [line.strip() for line in file_text(data).strip().split("\n")]
    except ValueError:
        return b""
    return "\n".join(lines).encode() if "".join(lines).isprintable() else b""


def _checked(key: bytes, name: str) -> bytes:
    """Return a shared key. Raises `ConfigurationError` if it is too short."""
    if len(key) < KEY_BYTES_MIN:
        raise ConfigurationError(
            f"{name} has {len(key)} bytes, needs at least {KEY_BYTES_MIN}: "
            "make one with `openssl rand -hex 32`"
        )
    return bytes(key)


def _describe(paths: TlsPaths) -> Credentials:
    """Return the fingerprints of the CAs. Raises `ConfigurationError` if a file can't be read."""
    try:
        return Credentials.of_certificates(read_plain_pem(paths.ca), read_plain_pem(paths.cert))
    except ValueError as error:
        raise ConfigurationError(f"cannot read {paths.ca} and {paths.cert}: {error}") from error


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
        with for_openssl(paths.ca) as ca:
            context.load_verify_locations(ca)
    except (OSError, ssl.SSLError) as error:
        raise ConfigurationError(f"cannot use the CA certificate {paths.ca}: {error}") from error
    try:
        with for_openssl(paths.cert) as cert, for_openssl(paths.key) as key:
            context.load_cert_chain(cert, key, password=_no_password)
    except (OSError, ssl.SSLError, ValueError) as error:
        raise ConfigurationError(
            f"cannot use the certificate {paths.cert} with the key {paths.key}: {error}"
        ) from error
    return context


def _no_password() -> bytes:
    """Fail for an encrypted key; OpenSSL would otherwise ask on the terminal."""
    raise ValueError("the key is encrypted, and a server can't ask for its passphrase")
