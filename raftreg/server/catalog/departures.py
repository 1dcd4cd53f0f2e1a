"""Remembers the services whose last instance has left the catalog together with its host."""

from typing import Final

from raftreg.core.changes import Topic, fold
from raftreg.core.view.delta import CatalogDelta
from raftreg.server.machine import RegistryMachine

SERVICES_MAX: Final = 1000


class Departures:
    """Follows the changes of a state.

    Attributes:
        hosts: That host by the service's name in lower case, until the service changes again.
    """

    def __init__(self, machine: RegistryMachine) -> None:
        self.hosts: dict[str, str] = {}
        self._machine = machine
        machine.on_change(self._changed, ignores_keys=True)

    def _changed(self, topics: tuple[Topic, ...], deltas: tuple[CatalogDelta, ...], _: int) -> None:
        if not deltas:
            return
        left = [each.node for each in deltas if each.row is None and each.kind == "node"]
        for kind, name in topics if left or self.hosts else ():
            if kind == "service":
                self.hosts.pop(fold(name), None)
                if len(left) == 1 and name not in self._machine.state.catalog.service_names():
                    self.hosts[fold(name)] = left[0]
        while len(self.hosts) > SERVICES_MAX:
            del self.hosts[next(iter(self.hosts))]
