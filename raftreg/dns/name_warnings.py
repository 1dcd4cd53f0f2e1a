"""Warnings about service names that DNS clients can't look up."""

from typing import Final

import structlog

from raftreg.dns.labels import label_fault

_LOGGED_MAX: Final = 1_000

_log = structlog.get_logger(__name__)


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
