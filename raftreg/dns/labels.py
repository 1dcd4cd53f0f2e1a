"""Check whether service names can be used in DNS questions."""

import re
from typing import Final

import structlog

LABEL_BYTES_MAX: Final = 63  #: RFC 1035, 2.3.4
_FIT: Final = re.compile(r"[A-Za-z0-9_-]+")
_LOGGED_MAX: Final = 1_000

_log = structlog.get_logger(__name__)


def label_fault(name: str) -> str:
    """Return why a name can't be a label of a DNS name; "" when it can."""
    if len(name.encode("utf-8", "surrogatepass")) > LABEL_BYTES_MAX:
        return f"a part of a DNS name has at most {LABEL_BYTES_MAX} bytes"
    if _FIT.fullmatch(name):
        return ""
    odd = next(char for char in name if not _FIT.fullmatch(char))
    return f"{odd!r} does not fit in a DNS name: use letters, digits and hyphens"


class NameWarnings:
    """Log each service name that DNS clients can't look up, once."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def look_at(self, service: str) -> None:
        """Log a warning if DNS can't find this name, unless it was logged before."""
        if not service or service in self._logged:
            return
        fault = label_fault(service)
        if fault and len(self._logged) < _LOGGED_MAX:
            self._logged.add(service)
            _log.warning("service_not_found_by_dns", service=service[:256], reason=fault)
