"""Adds the cause to the refusal of a write that names a missing node, instance or check."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice

from raftreg.config.addresses import is_address
from raftreg.core.access.rights import Rights
from raftreg.core.access.visible import visible
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.core.commands import Register, SessionCreate
from raftreg.core.results import quoted
from raftreg.http.unknown_ids import COMPARED_MAX, why_unknown, with_cause
from raftreg.model import SERF_HEALTH, Session
from raftreg.server.reads import Reads
from raftreg.server.writes import RefusedByRules


@contextmanager
def naming_cause(reads: Reads, rights: Rights, command: Register | SessionCreate) -> Iterator[None]:
    """Add the cause to a block's refusal of a command, from the rows that the caller may read."""
    try:
        yield
    except RefusedByRules as error:
        shown = visible(reads.catalog(), rights)
        if isinstance(command, SessionCreate):
            error.message = with_cause(error.message, _of_session(shown, command.session, error))
        elif error.code == "missing_service":
            error.message = with_cause(error.message, _of_registration(shown, command))
        raise


def _of_session(shown: Catalog, session: Session, error: RefusedByRules) -> str:
    """Return the cause for a missing node or check of a session; "" if the catalog shows none."""
    if error.code == "missing_node":
        asked = fold(session.node)
        for row in islice(shown.nodes.values(), COMPARED_MAX):
            if asked in (row.id, row.address) or _short(asked) == _short(row.name):
                return f"Did you mean the node {quoted(row.name)}?"
    for asked in (*session.node_checks, *session.service_checks):
        if error.code == "missing_check" and f"'{asked}'" in error.message:
            if asked == SERF_HEALTH:
                return 'Only an agent has this check: for other nodes, set "NodeChecks": [].'
            known = {row.check_id: row.name for row in shown.checks_of(session.node)}
            return why_unknown("check", asked, session.node, known, shown)
    return ""


def _of_registration(shown: Catalog, command: Register) -> str:
    """Return the cause for the missing instance of a check; "" if the catalog shows none."""
    node = command.node.name
    rows = filter(None, (*shown.services_of(node), command.service))
    known = {row.id: row.name for row in rows}
    owners = (check.service_id for check in command.checks)
    missing = [id_ for id_ in owners if id_ and id_ not in known]
    return why_unknown("service", missing[0], node, known, shown) if missing else ""


def _short(name: str) -> str:
    """Return a host name without its domain."""
    return name if is_address(name) else fold(name).partition(".")[0]
