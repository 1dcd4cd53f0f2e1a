"""The limits of the registry (`raftreg.core.limits`) for the registrations of a host. Pure."""

from collections.abc import Iterable, Sequence

from raftreg.core.limits.rules import rows_refusal
from raftreg.errors import TooLarge
from raftreg.model import Check, ServiceInstance
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg.schema.catalog.service_definition import ServiceDefinition, with_port
from raftreg_agent.registration.state import LocalState


def refuse_large_service(
    state: LocalState, definition: ServiceDefinition, *, replace_checks: bool
) -> None:
    """Refuse an instance that exceeds a limit, together with its checks and its sidecar.

    Raises:
        TooLarge: The registry would refuse it.
    """
    parts = [definition]
    if definition.sidecar is not None:
        parts.append(with_port(definition.sidecar, definition.sidecar.service.port))
    services = [part.service for part in parts]
    checks = [check for part in parts for check in part.checks]
    replaced = (row for each in services if replace_checks for row in state.checks_of(each.id))
    gone = {row.check_id for row in replaced} - {check.check_id for check in checks}
    _refuse(state, services, checks, gone)


def refuse_large_check(state: LocalState, check: CheckDefinition) -> None:
    """Refuse a check that exceeds a limit.

    Raises:
        TooLarge: The registry would refuse it.
    """
    _refuse(state, (), (check,), set())


def _refuse(
    state: LocalState,
    services: Sequence[ServiceInstance],
    checks: Iterable[CheckDefinition],
    gone_checks: set[str],
) -> None:
    node = state.node.name
    rows = [
        Check(node=node, check_id=c.check_id, name=c.name, notes=c.notes, service_id=c.service_id)
        for c in checks
    ]
    refused = rows_refusal(_Registered(state), node, services, rows, gone_checks=gone_checks)
    if refused is not None:
        raise TooLarge(refused.message)


class _Registered:
    """The registrations of this host as `StoredRows`. All of them are on the same node."""

    def __init__(self, state: LocalState) -> None:
        self._state = state

    def service(self, _node: str, service_id: str, /) -> ServiceInstance | None:
        found = self._state.services.get(service_id)
        return None if found is None else found.registered

    def check(self, _node: str, check_id: str, /) -> Check | None:
        return self._state.check_row(check_id)

    def check_count(self, _node: str, service_id: str, /) -> int:
        return self._state.check_count(service_id)

    def row_counts(self, _node: str, /) -> tuple[int, int]:
        return len(self._state.services), len(self._state.checks)
