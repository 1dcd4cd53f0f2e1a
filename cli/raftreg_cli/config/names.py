"""Host names and service names on a command line. Pure."""

import re
from typing import Final

from raftreg.dns.labels import label_fault
from raftreg.errors import InvalidRequest

_HOST_CHARS_MAX: Final = 253  #: RFC 1035, 2.3.4


def dns_name(text: str) -> str:
    """Return a host name as clients send it: in lower case and punycode, without a final dot.

    Raises:
        InvalidRequest: The text is no host name.
    """
    name = (text.lower() if text.isascii() else _in_punycode(text)).removesuffix(".")
    if len(name) > _HOST_CHARS_MAX:
        raise InvalidRequest(f"a host name has at most {_HOST_CHARS_MAX} characters")
    for label in name.split("."):
        if not label or "-" in (label[0], label[-1]):
            raise InvalidRequest("a part of the host name is empty, or begins or ends with '-'")
        if fault := label_fault(label):
            raise InvalidRequest(f"invalid host name: {fault}")
    return name


def _in_punycode(host: str) -> str:
    from yarl import URL  # noqa: PLC0415  # heavy; only for international names

    try:
        return URL.build(host=host).raw_host or ""
    except ValueError as error:
        raise InvalidRequest("the host is no valid international name") from error


def service_name(text: str, what: str) -> str:
    """Return the name of one service. Raises `InvalidRequest` for a pattern or an address."""
    if not re.fullmatch(r"\w[\w.-]{0,127}", text):
        raise InvalidRequest(
            f"{what} must be the name of one service, such as web: up to 128 letters, digits, "
            "'-', '_' and '.'"
        )
    return text
