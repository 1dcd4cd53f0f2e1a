"""TLS contexts from certificate files. Errors name the file and what is wrong with it."""

import os
import ssl
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from raftreg.config.text_files import PEM_BYTES_MAX, plain_pem, read_bytes
from raftreg.errors import ConfigurationError

_CERTIFICATE_ENDINGS: Final = frozenset({".pem", ".crt", ".cer"})
_MFD_CLOEXEC: Final = 1
#: Reasons of OpenSSL, in plain words.
_FAULTS: Final = {
    "KEY_VALUES_MISMATCH": "the key does not belong to the certificate",
    "EE_KEY_TOO_SMALL": "the key of the certificate is too short",
    "CA_MD_TOO_WEAK": "the signature of the certificate is too weak",
}


def server_context(cert_file: str, key_file: str, client_ca_file: str = "") -> ssl.SSLContext:
    """Return the TLS context of an HTTP listener: TLS 1.2 or newer, and HTTP/1.1 by ALPN.

    Args:
        cert_file: PEM file with the certificate and its chain.
        key_file: PEM file with the private key.
        client_ca_file: Clients need a certificate that a CA in this PEM file signed; "": they need
            none.

    Raises:
        ConfigurationError: A file can't be used.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    _load_pair(context, cert_file, key_file)
    if client_ca_file:
        context.verify_mode = ssl.CERT_REQUIRED
        # A session ticket contains the client's certificate, and costs a quarter of a handshake.
        # Agents resume no sessions.
        context.num_tickets = 0
        _load_authorities(context, client_ca_file, "")
    return context


def client_context(
    *,
    ca_file: str = "",
    ca_path: str = "",
    ca_text: str = "",
    cert_file: str = "",
    key_file: str = "",
    verify: bool = True,
    further_names: Iterable[str] = (),
) -> ssl.SSLContext:
    """Return the TLS context of a client.

    Args:
        ca_file: PEM file with the CA certificates to trust.
        ca_path: Directory of such files. Without both, the CAs of the system are trusted, and those
            of SSL_CERT_FILE.
        ca_text: The CA certificates themselves. Invalid ones raise `ssl.SSLError`.
        cert_file: PEM file with the client's certificate; "": none.
        key_file: PEM file with its private key; "": it is in `cert_file`.
        verify: Check the server's certificate.
        further_names: Accept servers whose certificate has one of these DNS names, as well as those
            that have the name or address in the URL.

    Raises:
        ConfigurationError: A file can't be used.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if ca_file or ca_path:
        _load_authorities(context, ca_file, ca_path)
    else:
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if ca_text:
            text = plain_pem(ca_text.encode()).decode("ascii", "ignore")
            context.load_verify_locations(cadata=f"{text}\n")
        else:
            context.load_default_certs()
    if cert_file:
        _load_pair(context, cert_file, key_file or cert_file)
    names = frozenset(name.lower().rstrip(".") for name in further_names)
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif names:
        context.check_hostname = False
        context.sslobject_class = _connection_class(names)
    return context


def _connection_class(further_names: frozenset[str]) -> type[ssl.SSLObject]:
    """Return a class of TLS connections that accepts further names; OpenSSL checks only one."""

    class Connection(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            certificate: Any = self.getpeercert()
            asked = (self.server_hostname or "").lower().rstrip(".")
            check_names(certificate, {*further_names, asked})

    return Connection


def check_names(certificate: dict[str, Any], accepted: Collection[str]) -> None:
    """Check that a verified certificate has an accepted DNS name or IP address (RFC 6125).

    Args:
        certificate: As `ssl.SSLSocket.getpeercert` returns it.
        accepted: DNS names in lower case, and IP addresses.

    Raises:
        ssl.SSLCertVerificationError: It has none of them.
    """
    names = [(kind, str(name).lower()) for kind, name in certificate.get("subjectAltName", ())]
    if not any(_is_named(kind, name, each) for kind, name in names for each in accepted):
        shown = ", ".join(name for kind, name in names if kind in {"DNS", "IP Address"})
        text = f"it is for {shown or 'no host'}, and for none of {', '.join(sorted(accepted))}"
        error = ssl.SSLCertVerificationError(text)
        error.verify_message = text
        raise error


def _is_named(kind: str, name: str, wanted: str) -> bool:
    if kind == "DNS":
        first, _, rest = wanted.partition(".")
        return name == wanted or (bool(first) and "." in rest and name == f"*.{rest}")
    try:
        return kind == "IP Address" and ip_address(name.strip()) == ip_address(wanted)
    except ValueError:
        return False


def _load_pair(context: ssl.SSLContext, cert_file: str, key_file: str) -> None:
    try:
        with for_openssl(cert_file) as certificate, for_openssl(key_file) as key:
            context.load_cert_chain(certificate, key, password=_no_passphrase)
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        raise ConfigurationError(
            f"can't use the certificate {cert_file} with the key {key_file}: {_fault(error)}"
        ) from error


def _load_authorities(context: ssl.SSLContext, ca_file: str, ca_path: str) -> None:
    """Trust the certificates in a file and a directory, as Go and curl do: roots or not."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    files = [Path(ca_file)] if ca_file else []
    # OpenSSL finds files in a directory only by names that `openssl rehash` makes.
    if ca_path:
        files += _certificates_in(Path(ca_path))
    for file in files:
        try:
            with for_openssl(file) as authorities:
                context.load_verify_locations(authorities)
        except OSError as error:
            text = f"can't use the CA certificate {file}: {_fault(error)}"
            raise ConfigurationError(text) from error


def _certificates_in(directory: Path) -> list[Path]:
    try:
        found = [each for each in directory.iterdir() if each.suffix in _CERTIFICATE_ENDINGS]
    except OSError as error:
        raise ConfigurationError(f"can't read {directory}: {error.strerror}") from error
    if not found:
        raise ConfigurationError(f"{directory} has no CA certificates (*.pem, *.crt, *.cer)")
    return sorted(found)


@contextmanager
def for_openssl(path: str | Path) -> Iterator[str]:
    """Give the path from which OpenSSL can read a PEM file: its own, or that of a plain copy.

    Raises:
        ConfigurationError: The file can't be read. OpenSSL's own error would not name it.
    """
    data = read_bytes(Path(path), PEM_BYTES_MAX)
    if (plain := plain_pem(data)) == data:
        yield str(path)
        return
    with in_memory(plain) as copy:
        yield copy


@contextmanager
def in_memory(data: bytes) -> Iterator[str]:
    """Give the path of a file in memory: OpenSSL reads certificates and keys from files only."""
    if sys.platform == "linux":
        with os.fdopen(_memfd_create()(b"certificate", _MFD_CLOEXEC), "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
        return
    import tempfile  # noqa: PLC0415  # slow to load; only for other systems

    with tempfile.NamedTemporaryFile("wb") as named:  # deleted after it was read
        named.write(data)
        named.flush()
        yield named.name


@cache
def _memfd_create() -> Callable[[bytes, int], int]:
    """Return memfd_create(2). Portable builds of Python, such as conda-forge's, lack it in `os`."""
    import ctypes  # noqa: PLC0415  # slow to load

    def checked(result: Any, *_: object) -> Any:
        if result < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return result

    function = ctypes.CDLL(None, use_errno=True).memfd_create
    function.errcheck = checked
    return function


def _fault(error: Exception) -> str:
    reason = getattr(error, "reason", None)
    if reason is None and isinstance(error, ssl.SSLError):
        return "it is not in PEM format"
    return _FAULTS.get(str(reason), str(reason or error).replace("_", " ").lower())


def _no_passphrase() -> bytes:
    raise ValueError("the key has a passphrase; write it to a file without one")
