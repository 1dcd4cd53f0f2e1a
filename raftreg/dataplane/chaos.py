"""Carries out faults that chaos experiments order from sidecars.

`delay` and `errors` hit calls to the instance, `reset` and `exhaust` its calls to another service.

The sidecar keeps a request for orders open at its agent. An order holds for ten seconds at most,
and nothing here prolongs it. Orders are no part of the configuration, which a sidecar keeps while
the agent is away.
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.entries.chaos import FaultKind
from raftreg.core.config.entries.mesh_settings import Abort, Delay
from raftreg.core.config.resilience_rules import UNTIL_UNIX_S_MAX
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.log import get_logger
from raftreg.errors import Forbidden, NotFound, RaftregError
from raftreg.mesh.chaos.orders import ORDERS_PATH, REFUSED_S, RETRY_S, WAIT_S, Order, OrderTable
from raftreg.mesh.resilience.fault import FaultRule, Outage
from raftreg.runtime.clock import Clock

_OUTAGES: Final = {FaultKind.RESET: Outage.RESET, FaultKind.EXHAUST: Outage.EXHAUSTED}
ABLE: Final = (FaultKind.DELAY, FaultKind.ERRORS, *_OUTAGES)

_log = get_logger(__name__)


class FaultFollower:
    """Follows the orders for the instance behind this sidecar.

    Args:
        agent: The local agent.
        engine: Decides on calls.
        clock: Source of time.
        instance: Returns the id of the instance; "" while it is unknown.
    """

    def __init__(
        self, agent: AgentClient, engine: MeshEngine, clock: Clock, instance: Callable[[], str]
    ) -> None:
        self._agent = agent
        self._engine = engine
        self._clock = clock
        self._instance = instance
        self._orders = OrderTable(ABLE)
        #: Calls that each experiment has hit, until the agent has got its last number.
        self._hits: dict[str, int] = {}

    async def run(self) -> None:
        """Follow the orders until cancelled."""
        while True:
            wait_s = await self._step()
            await asyncio.sleep(wait_s)

    async def _step(self) -> float:
        """Ask for orders once, and carry them out. Return the time until the next request."""
        asked_s, wait_s, instance = self._clock.monotonic(), 0.0, self._instance()
        if not instance:
            return RETRY_S
        before = self._orders.at(asked_s)
        hits = self._engine.take_hits()
        self._hits = {name: count + hits for name, count in self._hits.items()}
        try:
            self._orders.replace(await self._ask(instance, before), asked_s)
            self._hits = {each.experiment: self._hits.get(each.experiment, 0) for each in before}
        except Forbidden, NotFound:  # the host has not agreed, or this program is not on it
            self._orders.replace((), asked_s)
            wait_s = REFUSED_S
        except RaftregError:  # the present orders hold until their end
            wait_s = RETRY_S
        now_s = self._clock.monotonic()
        present = self._orders.at(now_s)
        self._hits |= {each.experiment: 0 for each in present if each.experiment not in self._hits}
        ends = [(now_s + each.for_ms / 1000, each) for each in present]
        self._engine.order_faults(
            [(end_s, _rule(each)) for end_s, each in ends if each.fault.kind not in _OUTAGES]
        )
        self._engine.order_outages(
            {
                fold(each.fault.upstream): (end_s, _OUTAGES[each.fault.kind])
                for end_s, each in ends
                if each.fault.kind in _OUTAGES
            }
        )
        if bool(before) is not bool(present):
            _log.warning("fault_begins" if present else "fault_ended", instance=instance)
        return wait_s

    async def _ask(self, instance: str, known: tuple[Order, ...]) -> list[Order]:
        params = {
            "instance": instance,
            "able": ",".join(each.value for each in ABLE),
            "known": ",".join(each.experiment for each in known),
        }
        if self._hits:
            params["hits"] = "{}:{}".format(*next(reversed(self._hits.items())))
        response = await self._agent.ask("GET", ORDERS_PATH, params=params, wait_s=WAIT_S)
        return msgspec.json.decode(response.body, type=list[Order])


def _rule(order: Order) -> FaultRule:
    """Return the rule for an order. Its end is given apart, by the monotonic clock."""
    fault = order.fault
    return FaultRule(
        fault=Delay(delay_s=fault.delay_s)
        if fault.kind is FaultKind.DELAY
        else Abort(status=fault.status),
        until_unix_s=UNTIL_UNIX_S_MAX,
        percent=fault.percent,
        name=f"experiment {order.experiment}",
    )
