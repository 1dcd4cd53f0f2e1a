"""Orders to agents, sidecars and `raftreg run` to carry out a fault for a limited time. Pure.

An order holds no time of a clock. The receiver counts on its own monotonic clock from the moment
when it sent its request, and nobody prolongs it. So every fault ends within `ORDER_S_MAX` after the
leader, the agent or the network between them is gone.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from raftreg.core.config.entries.chaos import Fault, FaultKind

ORDER_S_MAX: Final = 10.0
ORDERS_PATH: Final = "/v1/agent/chaos/orders"
#: Longest wait of a request for orders: short enough to renew a fault before its order is void.
WAIT_S: Final = 2.0
#: Longest pause between the renewals of a host with orders. An order must outlast it and two waits.
RENEW_S_MAX: Final = 2.0
RETRY_S: Final = 1.0
#: Interval of requests to an agent whose host has not agreed.
REFUSED_S: Final = 10.0
#: Orders and instances of one host.
HOST_ROWS_MAX: Final = 1000
#: Kinds of faults of the calls that an instance sends to another service.
CALLS_OUT: Final = frozenset({FaultKind.RESET, FaultKind.EXHAUST})


class Order(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A fault of an instance.

    Attributes:
        experiment: Number of the experiment.
        instance: Id of the instance on the host that gets the order.
        for_ms: Time from now, at most 10,000.
    """

    experiment: str
    instance: str
    fault: Fault
    for_ms: int


class HostReport(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """Agreement of a host, and the faults that can be carried out there.

    Attributes:
        faults: Kinds of faults that its agent's file allows.
        able: Kinds that the sidecar or the parent process of an instance can carry out, by the
            instance's id.
        killed: Orders to kill that were carried out in the last minute.
        hits: The last experiment of a sidecar and the calls that it has hit, by the instance's id.
    """

    faults: tuple[str, ...] = ()
    able: Mapping[str, tuple[str, ...]] = {}
    killed: tuple[str, ...] = ()
    hits: Mapping[str, tuple[str, int]] = {}


class OrderTable:
    """The orders of a host that are in force.

    Args:
        allowed: Kinds of faults that this host agrees to. Other orders are ignored.
    """

    def __init__(self, allowed: Iterable[FaultKind]) -> None:
        self._allowed = frozenset(allowed)
        self._held: dict[str, tuple[float, Order]] = {}

    def replace(self, orders: Iterable[Order], asked_s: float) -> None:
        """Hold these orders instead of the present ones.

        An order that was there before keeps its end if that is later: counting from the request
        makes the new one too early by the time that the response took.

        Args:
            orders: The orders from a response.
            asked_s: Monotonic time when its request was sent.
        """
        self._held = {
            order.experiment: (
                max(
                    asked_s + min(order.for_ms / 1000, ORDER_S_MAX),
                    self._held.get(order.experiment, (0.0, order))[0],
                ),
                order,
            )
            for order, _ in zip(orders, range(HOST_ROWS_MAX), strict=False)
            if order.fault.kind in self._allowed
        }

    def at(self, now_s: float, instance: str | None = None) -> tuple[Order, ...]:
        """Return the orders that are in force, with the time that is left.

        Args:
            now_s: Monotonic time.
            instance: Only those for this instance; None: all.
        """
        return tuple(
            msgspec.structs.replace(order, for_ms=int((until_s - now_s) * 1000))
            for until_s, order in self._held.values()
            if now_s < until_s and instance in (None, order.instance)
        )

    def next_end_s(self, now_s: float) -> float | None:
        """Return the monotonic time at which the next order ends; None if none is in force."""
        return min((until_s for until_s, _ in self._held.values() if now_s < until_s), default=None)
