"""Finds the token with which each row of this host is registered."""

from collections.abc import Callable, Iterable, Iterator, Mapping

from raftreg.model import Check, ServiceInstance
from raftreg.schema.catalog.node_sync import check_key, service_key
from raftreg_agent.access.tokens import ProcessTokens
from raftreg_agent.registration.persistence import RegistrationPersistence
from raftreg_agent.registration.state import LocalState, Source


class RowTokens:
    """The tokens of services and checks.

    Args:
        state: Services and checks of this host.
        persistence: Has the tokens of registrations by API.
        process: Has the tokens for registrations without one.
        defined: Returns the tokens in definition files, by `service_key` or `check_key`.
    """

    def __init__(
        self,
        state: LocalState,
        persistence: RegistrationPersistence,
        process: ProcessTokens,
        defined: Callable[[], Mapping[str, str]],
    ) -> None:
        self._defined = defined
        self._state = state
        self._persistence = persistence
        self._process = process

    def of_rows(
        self, services: Iterable[ServiceInstance], checks: Iterable[Check]
    ) -> dict[str, str]:
        """Return the secrets by `service_key` and `check_key`, without rows that have none."""
        return {key: secret for key, secret in self._pairs(services, checks) if secret}

    def held(self) -> set[str]:
        """Return the secrets of all registrations, and those for callers without a token."""
        process = self._process
        own = process.default, process.definitions, process.dns
        return {*self._persistence.tokens.values(), *self._defined().values(), *own}

    def _pairs(
        self, services: Iterable[ServiceInstance], checks: Iterable[Check]
    ) -> Iterator[tuple[str, str]]:
        for service in services:
            yield service_key(service.id), self._of_service(service.id)
        for check in checks:
            if check.service_id:  # the agent's own token writes checks of the host
                key = check_key(check.check_id)
                yield key, self._own(key) or self._of_service(check.service_id)

    def _own(self, key: str) -> str:
        return self._persistence.tokens.get(key) or self._defined().get(key, "")

    def _of_service(self, service_id: str) -> str:
        service = self._state.services.get(service_id)
        if service is None:
            return ""
        owner = service.sidecar_of or service_id
        if own := self._own(service_key(service_id)) or self._own(service_key(owner)):
            return own
        from_file = service.source is Source.CONFIG
        return self._process.definitions if from_file else self._process.default
