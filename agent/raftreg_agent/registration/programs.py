"""Instances that belong to a `raftreg run` (ADR 33).

The owner keeps a request open, the *hold*. The kernel closes its connection when the owner dies,
which no pause or overload of the agent does. Without a hold, the TTL of the owner's check decides.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

import structlog

from raftreg.client.liveness.program_check import (
    TAKEN,
    is_program_check,
    owner_of_proxy,
    seems_to_run,
)
from raftreg.core.results import quoted
from raftreg.errors import NotProposed, Rejected
from raftreg.problems import Problem
from raftreg.problems.installation import installation_problems
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg_agent.registration.causes import PROGRAM_ENDED
from raftreg_agent.registration.registrations import Registrations
from raftreg_agent.registration.state import LocalState

#: Time in which an owner can replace a connection that something else has closed.
RECONNECT_S: Final = 1.0
#: An owner counts as running for this time after a request.
HEARD_S: Final = 10.0
#: If the end of a TTL is noticed this late, the agent has stalled.
STALLED_S: Final = 0.5

log = structlog.get_logger(__name__)


@dataclass
class _Owner:
    """Signs of life of one `raftreg run`. `removal` is set while its connection is lost."""

    heard_s: float = 0.0
    holds: int = 0
    installation: str = ""
    removal: asyncio.TimerHandle | None = None


class Programs:
    """Keeps other programs from an instance, and removes it when its owner dies.

    Args:
        state: Services and checks of this host.
        registrations: Removes instances.
        now: Returns monotonic seconds.
        removed: Called after the instance of a dead owner was removed.
    """

    def __init__(
        self,
        state: LocalState,
        registrations: Registrations,
        now: Callable[[], float],
        removed: Callable[[], None],
    ) -> None:
        self._state = state
        self._registrations = registrations
        self._now = now
        self._removed = removed
        self._owners: dict[str, _Owner] = {}
        self._stopped = asyncio.Event()
        state.on_edge(self._forget)

    def stop(self) -> None:
        """End all holds. The instances stay."""
        self._stopped.set()

    def make_room(self, definition: ServiceDefinition) -> None:
        """Before the registration of a program, remove a dead program's instance with that id.

        Raises:
            Rejected: The instance belongs to another program that runs.
        """
        new, named = definition.service, {each.check_id for each in definition.checks}
        if not any(map(is_program_check, named)):
            return
        for check in self._state.checks_of(new.id):
            if is_program_check(check.check_id) and check.check_id not in named:
                old = self._state.services[new.id].row
                is_same = (old.address, old.port) == (new.address, new.port)
                if self._runs(check.check_id, check.output, is_same_place=is_same):
                    raise Rejected(f"the instance {quoted(new.id)} {TAKEN}")
                self._registrations.remove_service(new.id)
                return

    def _runs(self, check_id: str, output: str, *, is_same_place: bool) -> bool:
        owner = self._owners.get(check_id)
        if owner is not None and owner.removal is not None:
            return False
        if owner is not None and (owner.holds or self._now() - owner.heard_s < HEARD_S):
            return True
        return seems_to_run(output, is_same_place=is_same_place)

    def heard(self, check_id: str) -> bool:
        """Note that the owner of a check lives. Return False if it is not a program's check."""
        if not is_program_check(check_id) or check_id not in self._state.checks:
            return False
        owner = self._owners.setdefault(check_id, _Owner())
        owner.heard_s = self._now()
        if owner.removal is not None:
            owner.removal.cancel()
            owner.removal = None
        self._state.checks[check_id].machine.prolong(owner.heard_s)
        return True

    def prolong_held(self, check_id: str) -> None:
        """Restart the TTL of a check that is held: this agent may have missed its heartbeats.

        The check of the owner's sidecar gets that only after a stall, as the sidecar may hang.
        """
        check, now_s = self._state.checks[check_id], self._now()
        owner = self._owners.get(check_id)
        if owner is None and now_s - (check.machine.ttl_deadline_s or now_s) > STALLED_S:
            row = self._state.service_rows().get(check.definition.service_id)
            owner = None if row is None else self._owners.get(owner_of_proxy(row.proxy))
        if owner is not None and (owner.holds or now_s - owner.heard_s < HEARD_S):
            check.machine.prolong(now_s)

    def problems(self) -> Iterator[Problem]:
        """Yield the owners whose installation has changed."""
        for check_id, owner in self._owners.items():
            id_ = self._state.checks[check_id].definition.service_id
            process = f"The `raftreg run` of {quoted(id_)}"
            yield from installation_problems(process, owner.installation, id_)

    async def hold(self, check_id: str, wait_s: float, installation: str = "") -> bool:
        """Wait; if that is cancelled, remove the instance. False at once without such a program.

        `installation` is the change that the owner reports.

        Raises:
            NotProposed: The agent is stopping.
        """
        if not self.heard(check_id):
            return False
        owner = self._owners[check_id]
        owner.installation = installation
        owner.holds += 1
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._stopped.wait()
                raise NotProposed("the agent is stopping")
        except asyncio.CancelledError:
            if owner.holds == 1:
                loop = asyncio.get_running_loop()
                owner.removal = loop.call_later(RECONNECT_S, self._remove, check_id, owner)
            raise
        finally:
            owner.holds -= 1
        return self.heard(check_id)

    def _remove(self, check_id: str, owner: _Owner) -> None:
        if self._owners.get(check_id) is owner and not self._stopped.is_set():
            service_id = self._state.checks[check_id].definition.service_id
            log.info("ended_program_deregistered", service=service_id)
            with self._state.causes.by(PROGRAM_ENDED):
                self._registrations.remove_service(service_id)
            self._removed()

    def _forget(self, check_id: str) -> None:
        if check_id not in self._state.checks:
            self._owners.pop(check_id, None)
