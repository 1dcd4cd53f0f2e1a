"""Explains TLS errors that are caused by a wrong clock. Pure.

A certificate is valid between two times, and each host compares them with its own clock. A host
whose clock is days off treats the certificates of all others as expired, or as not yet valid.
"""

import ssl
from typing import Final

from raftreg.mesh.clock_offset import Validity, offset_text, span_text

#: Verification errors of OpenSSL (`X509_verify_cert_error_string`).
_NOT_YET_VALID: Final = 9
_EXPIRED: Final = 10


def clock_fault(error: ssl.SSLError, own: Validity, now_s: float) -> str:
    """Explain a TLS error by clocks that differ.

    Args:
        error: Error of the handshake, or an alert that the peer sent after it.
        own: Validity of this host's certificate.
        now_s: This host's clock, in seconds since the Unix epoch.

    Returns:
        A sentence that names the difference; "" if the clocks are not the cause.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return _peer_rejected(error.verify_code, own.offset_s(now_s))
    text = str(error).upper().replace(" ", "_")
    if "ALERT_CERTIFICATE_EXPIRED" in text:
        left_s = own.ends_s - now_s
        if left_s <= 0:
            return "the peer rejected this host's certificate, which has expired"
        return (
            "the peer rejected this host's certificate as expired: "
            f"one of the two clocks is off by {span_text(left_s)} or more"
        )
    if "ALERT_BAD_CERTIFICATE" in text:  # OpenSSL's alert for "not yet valid", among others
        age_s = max(now_s - own.starts_s, 0.0)
        return (
            "the peer rejected this host's certificate: if it is not valid there yet, one of the "
            f"two clocks is off by {span_text(age_s)} or more"
        )
    return ""


def _peer_rejected(verify_code: int, ahead_s: float) -> str:
    """Explain why this host rejected the peer's certificate; "" if the clocks are not the cause."""
    if verify_code not in (_NOT_YET_VALID, _EXPIRED):
        return ""
    found = "has expired" if verify_code == _EXPIRED else "is not valid yet"
    why = f", which is {offset_text(ahead_s)}" if ahead_s else "; is that clock right?"
    return f"the peer's certificate {found} by this host's clock{why}"
