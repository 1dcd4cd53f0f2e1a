"""Reasons for which instances are not in discovery, from the present rows alone."""

from typing import Final, Literal

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.reads import ServiceEntry
from raftreg.model import SERF_HEALTH, Check, ServiceInstance, Status

#: "warning": in DNS and the mesh, but not among the passing instances. "no-mesh": only a sidecar
#: is critical, so the instance gets no calls of the mesh.
Standing = Literal["in", "warning", "no-mesh", "out", "removed"]

_TEXT_CHARS_MAX: Final = 200


def standing_of(entry: ServiceEntry) -> Standing:
    """Return where discovery offers an instance, whose checks include those of its sidecars."""
    own = {check.status for check in entry.checks if not _is_of_sidecar(entry, check)}
    if Status.CRITICAL in own:
        return "out"
    if entry.status is Status.CRITICAL:
        return "no-mesh"
    return "warning" if Status.WARNING in own else "in"


def reasons_of(entry: ServiceEntry) -> list[tuple[Check, str]]:
    """Return the checks that do not pass, each with a text; the critical ones first."""
    return [
        (check, f"{_whose(entry, check)}{check_text(check, verb)}")
        for status, verb in ((Status.CRITICAL, ""), (Status.WARNING, " warns"))
        for check in entry.checks
        if check.status is status
    ]


def check_text(check: Check, verb: str) -> str:
    """Describe the state of a check in a line. `verb` follows the name of an ordinary check."""
    if check.check_id == SERF_HEALTH and not check.service_id:
        return f"the host's lease {'is valid' if check.status is Status.PASSING else 'expired'}"
    if is_maintenance(check.check_id):
        return f'maintenance "{_line(check.notes)}"'
    output = _line(check.output)
    return f'check "{check.name or check.check_id}"{verb}{output and ": "}{output}'


def address_of(row: ServiceInstance) -> str:
    """Return host and port of an instance; with its node's name if it has no own address."""
    host = row.address or row.node
    return f"[{host}]:{row.port}" if ":" in host else f"{host}:{row.port}"


def _is_of_sidecar(entry: ServiceEntry, check: Check) -> bool:
    return check.service_id not in ("", entry.service.id)


def _whose(entry: ServiceEntry, check: Check) -> str:
    if _is_of_sidecar(entry, check):
        return "the sidecar's "
    return "" if check.service_id or check.check_id == SERF_HEALTH else "the host's "


def _line(text: str) -> str:
    return " ".join(text[:_TEXT_CHARS_MAX].split()) + "…" * (len(text) > _TEXT_CHARS_MAX)
