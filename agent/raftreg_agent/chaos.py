"""Faults of this host's instances, as the leader orders them with each renewal of the lease.

The agent carries out `maintenance` itself, and passes the other orders on. An order that is not
renewed is void after ten seconds at most (`raftreg.mesh.chaos.orders`).
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any, Final

import msgspec
import structlog

from raftreg.config.chaos import ChaosHostSettings
from raftreg.core.config.entries.chaos import FaultKind
from raftreg.errors import NotFound, NotProposed
from raftreg.mesh.chaos.orders import HOST_ROWS_MAX, HostReport, Order, OrderTable
from raftreg.mesh.chaos.targets import OF_THE_AGENT, may_be_hit
from raftreg.model import Status
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg_agent.parts import Context, Parts
from raftreg_agent.registration.host import Host
from raftreg_agent.registration.registrations import Registrations
from raftreg_agent.registration.state import LocalState, Source

CHECK_PREFIX: Final = "_chaos:"
IDLE_S: Final = 1.0
#: Time after the wait of a request within which its sender asks again. Until then the leader counts
#: on it: a renewal may fall between two requests.
ABLE_S: Final = 3.0
#: Time for which a kill or a number of hits is reported: long enough for several renewals.
KILLED_S: Final = 60.0

_log = structlog.get_logger(__name__)


def setup(context: Context, parts: Parts, host: Host) -> HostChaos:
    """Carry out the orders that come with the lease."""
    chaos = HostChaos(
        context.settings.chaos, host.state, host.registrations, context.clock, host.registrar.kick
    )
    parts.loop("chaos orders", chaos.run)
    return chaos


class HostChaos:
    """Holds the orders for this host, and carries out `maintenance`.

    Args:
        settings: What this host agrees to.
        state: Services and checks of this host.
        registrations: Adds and removes the critical checks.
        clock: Source of time.
        sync: Called after a change, to send it to the servers.
    """

    def __init__(
        self,
        settings: ChaosHostSettings,
        state: LocalState,
        registrations: Registrations,
        clock: Clock,
        sync: Callable[[], None],
    ) -> None:
        kinds = settings.faults or tuple(each.value for each in FaultKind)
        self._allowed = frozenset(map(FaultKind, kinds)) if settings.enabled else frozenset()
        self._state = state
        self._registrations = registrations
        self._clock = clock
        self._sync = sync
        self._orders = OrderTable(self._allowed)
        #: Time until which a caller counts, by instance and the kinds of faults that it can carry
        #: out.
        self._able: dict[tuple[str, tuple[str, ...]], float] = {}
        #: Orders to kill that were returned. Older ones are void.
        self._given_kills: deque[str] = deque(maxlen=HOST_ROWS_MAX)
        #: Orders to kill that were carried out, each with the time until which it is reported.
        self._killed: dict[str, float] = {}
        #: By instance: the end of the report, an experiment, and the calls that it has hit.
        self._hits: dict[str, tuple[float, str, int]] = {}
        self._changed = asyncio.Event()
        self._waiting = 0

    @property
    def has_orders(self) -> bool:
        """True while an order is in force."""
        return bool(self._at())

    def report(self) -> dict[str, Any] | None:
        """Return the `HostReport` for the next renewal; None if this host agrees to nothing."""
        if not self._allowed:
            return None
        now_s = self._clock.monotonic()
        self._able = {key: until_s for key, until_s in self._able.items() if now_s < until_s}
        self._killed = {key: until_s for key, until_s in self._killed.items() if now_s < until_s}
        self._hits = {key: hits for key, hits in self._hits.items() if now_s < hits[0]}
        able: dict[str, set[str]] = {}
        for instance, kinds in self._able:
            if instance in self._state.services:
                able.setdefault(instance, set()).update(kinds)
        report = HostReport(
            faults=tuple(sorted(each.value for each in self._allowed)),
            able={instance: tuple(sorted(kinds)) for instance, kinds in able.items()},
            killed=tuple(self._killed),
            hits={instance: hits[1:] for instance, hits in self._hits.items()},
        )
        found: dict[str, Any] = msgspec.to_builtins(report)
        return found

    def take(self, orders: object, asked_s: float) -> None:
        """Hold the orders of a response instead of the present ones.

        Orders that this version does not know are ignored.

        Args:
            orders: The orders as JSON.
            asked_s: Monotonic time when the renewal was sent.
        """
        before = self._kinds()
        self._orders.replace(_readable(orders), asked_s)
        if self._kinds() != before:
            self._wake()

    def _kinds(self) -> set[tuple[str, str]]:
        return {(each.experiment, each.instance) for each in self._at()}

    def _at(self, instance: str | None = None) -> tuple[Order, ...]:
        return self._orders.at(self._clock.monotonic(), instance)

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    # -- for sidecars and parent processes ---------------------------------------------------------

    def note_kill(self, order: str) -> None:
        """Report with the next renewals that an order to kill was carried out.

        Orders that this agent has not given are ignored.
        """
        if order in self._given_kills:
            self._killed[order] = self._clock.monotonic() + KILLED_S

    def note_hits(self, instance: str, experiment: str, calls: int) -> None:
        """Report with the next renewals how many calls the sidecar of an instance has hit."""
        if instance in self._state.services:
            self._hits[instance] = (self._clock.monotonic() + KILLED_S, experiment, calls)

    async def wait(
        self, instance: str, able: tuple[str, ...], known: Iterable[str], wait_s: float
    ) -> tuple[Order, ...]:
        """Return the orders for an instance once they are not the known ones, or after the wait.

        Only orders that the caller can carry out are returned; all if `able` is empty. Meanwhile,
        and `ABLE_S` longer, the leader counts on the caller for these kinds of faults. An order to
        kill is returned only once: the caller may be killed with its program, and the next one must
        not kill that again.

        Raises:
            NotProposed: Too many callers wait.
        """
        if self._waiting >= HOST_ROWS_MAX:
            raise NotProposed("too many requests for orders wait")
        self._waiting += 1
        if able and ((instance, able) in self._able or len(self._able) < HOST_ROWS_MAX):
            self._able[instance, able] = self._clock.monotonic() + wait_s + ABLE_S
        wanted = set(known)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    while {each.experiment for each in self._orders_of(instance, able)} == wanted:
                        await self._changed.wait()
            found = self._orders_of(instance, able)
            if able:
                kills = [each.experiment for each in found if each.fault.kind is FaultKind.KILL]
                self._given_kills.extend(kills)
            return found
        finally:
            self._waiting -= 1

    def _orders_of(self, instance: str, able: Collection[str]) -> tuple[Order, ...]:
        return tuple(
            each
            for each in self._at(instance)
            if (not able or each.fault.kind.value in able)
            and each.experiment not in self._given_kills
        )

    # -- maintenance -------------------------------------------------------------------------------

    async def run(self) -> None:
        """Keep a critical check for each instance with this fault, until cancelled."""
        if not self._allowed:
            return
        while True:
            changed = self._changed
            self._keep_checks()
            now_s = self._clock.monotonic()
            end_s = self._orders.next_end_s(now_s)
            wait_s = IDLE_S if end_s is None else min(max(end_s - now_s, 0.0), IDLE_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await changed.wait()

    def _may_be_hit(self, instance: str) -> bool:
        found = self._state.services.get(instance)
        return found is not None and may_be_hit(found.row)

    def _keep_checks(self) -> None:
        wanted = {
            CHECK_PREFIX + order.instance: order
            for order in self._at()
            if order.fault.kind in OF_THE_AGENT and self._may_be_hit(order.instance)
        }
        present = {each for each in self._state.checks if each.startswith(CHECK_PREFIX)}
        for check_id in present - wanted.keys():
            self._registrations.remove_check(check_id)
            _log.info("fault_ended", instance=check_id.removeprefix(CHECK_PREFIX))
        for check_id in wanted.keys() - present:
            order = wanted[check_id]
            # The source keeps the check out of the files of this agent.
            with contextlib.suppress(NotFound):  # the instance has gone
                self._registrations.put_check(_critical(check_id, order), Source.BUILTIN)
                _log.warning("fault_began", instance=order.instance, experiment=order.experiment)
        if present != wanted.keys():
            self._sync()


def _critical(check_id: str, order: Order) -> CheckDefinition:
    return CheckDefinition(
        check_id=check_id,
        name="Chaos experiment",
        kind=CheckKind.TTL,
        service_id=order.instance,
        notes=f"Experiment {order.experiment} takes this instance out of discovery for a while. To "
        f"end it: raftreg chaos stop {order.experiment}",
        status=Status.CRITICAL,
    )


def _readable(orders: object) -> Iterator[Order]:
    """Yield the orders of a response that this version knows."""
    for each in orders if isinstance(orders, list) else ():
        try:
            yield msgspec.convert(each, Order)
        except msgspec.ValidationError as error:
            _log.warning("order_ignored", reason=str(error))
