"""The whole view of one real agent, which notes each host that leaves discovery."""

from random import Random

from bench.fleet.hosts import is_simulated
from bench.fleet.network import CLOCK
from raftreg.client.api import RegistryClient
from raftreg.core.view.delta import decode_deltas
from raftreg.model import SERF_HEALTH, Check, Status
from raftreg.remote.view.catalog_view import CatalogView, Frame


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

    def _take_rows(self, frame: Frame) -> None:
        super()._take_rows(frame)
        for delta in decode_deltas(frame.deltas):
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
