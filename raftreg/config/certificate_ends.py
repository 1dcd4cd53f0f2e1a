"""The times at which certificates expire, in seconds since the Unix epoch, and their problems."""

import ssl
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from raftreg.caches import KIB, memo
from raftreg.config.text_files import read_plain_pem
from raftreg.errors import ConfigurationError
from raftreg.problems import Problem
from raftreg.problems.thresholds import expiry
from raftreg.runtime.late_imports import NotLoaded, late_import

if TYPE_CHECKING:
    from cryptography.x509 import Certificate


class End(NamedTuple):
    """The end of a certificate in a file. `is_ca`: it signs others."""

    path: str
    ends_s: float
    is_ca: bool = False


def chain_ends(cert_file: str, ca_file: str) -> list[End]:
    """Return the end of a certificate, and then those of the CAs above it.

    Of several CAs with one name, the one that ends last counts. The result is empty for a file
    that was just removed, or that `_parsed` can't read.
    """
    try:
        own = _parsed(read_plain_pem(Path(cert_file)))
        trusted = _parsed(read_plain_pem(Path(ca_file))) if ca_file else []
    except ConfigurationError:
        return []
    if not own:
        return []
    last, ends = own[0], [End(cert_file, _end_s(own[0]))]
    files = dict.fromkeys(own[1:], cert_file) | dict.fromkeys(trusted, ca_file)
    with suppress(ValueError):  # a malformed name
        while last not in trusted and (cas := [ca for ca in files if ca.subject == last.issuer]):
            last = max(cas, key=lambda ca: (_end_s(ca), ca in trusted))
            ends.append(End(files.pop(last), _end_s(last), is_ca=True))
    return ends


def trusted_ends(context: ssl.SSLContext, ca_file: str) -> list[End]:
    """Return the end of the last CA of a context, if it has any. This loads no cryptography."""
    ends = [ssl.cert_time_to_seconds(str(ca["notAfter"])) for ca in context.get_ca_certs()]
    return [End(ca_file, max(ends), is_ca=True)] if ends else []


@memo("certificate_ends", 512 * KIB)
def last_end_s(pem: str) -> float | None:
    """Return when all certificates in a text have expired; None if it has no readable one."""
    return max(map(_end_s, _parsed(pem.encode())), default=None)


def certificate_problems(use: str, ends: Iterable[End], now_s: float) -> Iterator[Problem]:
    """Yield the certificates that expire soon, or have expired. `use` is "HTTPS" or "Raft"."""
    for each in ends:
        if end := expiry(each.ends_s, now_s):
            kind = "CA in" if each.is_ca else "certificate"
            yield Problem(
                "certificate_expiry",
                f"The {use} {kind} {each.path} {end.text}. From then on, new connections fail.",
                "Replace the file (see docs/operations/tls.md), and run "
                "`sudo raftreg reload` on that host.",
                warning=end.is_ahead,
                part=f"{use} {kind} {each.path}",
            )


def _end_s(certificate: Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def _parsed(pem: bytes) -> list[Certificate]:
    """Parse certificates. Empty if the reader can't be loaded, or is stricter than OpenSSL."""
    with suppress(NotLoaded):
        with late_import("cryptography"):
            from cryptography import x509  # noqa: PLC0415  # heavy; most agents have no certificate
        with suppress(ValueError, x509.InvalidVersion):
            return x509.load_pem_x509_certificates(pem)
    return []
