"""The whole view of one real agent, which notes each host that leaves discovery."""

from random import Random

from bench.fleet.hosts import is_simulated
from bench.fleet.network import CLOCK
from raftreg.client.api import RegistryClient
from raftreg.core.view.delta import CatalogDelta
from raftreg.model import SERF_HEALTH, Check, Status
from raftreg.remote.view.catalog_view import CatalogView


class Observer(CatalogView):
    """A view that follows the deaths of simulated hosts.

    Args:
        client: Client for the servers.

    Attributes:
        dead: The hosts that are out of discovery now.
        deaths: Time at which each host was first seen dead. The caller clears it.
    """

    def __init__(self, client: RegistryClient) -> None:
        super().__init__(client, CLOCK, Random())
        self.dead: set[str] = set()
        self.deaths: dict[str, float] = {}

    def _take_deltas(self, deltas: list[CatalogDelta]) -> None:
        super()._take_deltas(deltas)
        for delta in deltas:
            if (
                isinstance(delta.row, Check)
                and delta.id == SERF_HEALTH
                and is_simulated(delta.node)
            ):
                if delta.row.status is Status.PASSING:
                    self.dead.discard(delta.node)
                elif delta.node not in self.dead:
                    self.dead.add(delta.node)
                    self.deaths.setdefault(delta.node, CLOCK.monotonic())
