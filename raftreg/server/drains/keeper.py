"""Allows drains one at a time, passes them on to the agents, and ends them, as the leader."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal

import msgspec
import structlog
from msgspec.structs import replace

from raftreg.core.access.host_tokens import accessors_of
from raftreg.core.changes import fold
from raftreg.core.commands import ConfigDelete, ConfigSet
from raftreg.core.drains import DRAIN, DRAINS_MAX, Drain, DrainOrders, Phase, drains_of, host_drain
from raftreg.core.expiry.lease import RESTART_DIGEST
from raftreg.core.results import Refused
from raftreg.errors import NoLeader, RaftregError
from raftreg.model import SERF_HEALTH, ConfigEntry, Status
from raftreg.runtime.slices import finish
from raftreg.schema.drains import DrainJson
from raftreg.server.cluster.leader_channel import LeaderRequest
from raftreg.server.cluster.members import Member
from raftreg.server.context import Context
from raftreg.server.drains import guard, remains
from raftreg.server.drains.guard import Sentence
from raftreg.server.expiry.renewals import Batch, NodeRenewal, RenewalResponse
from raftreg.server.handlers import frozen_state
from raftreg.server.history.actors import by_servers
from raftreg.server.mesh.reach import MeshReach
from raftreg.server.writes import propose_in_term

TICK_S: Final = 1.0
#: An agent that has not followed an order after this many renewals does not know such orders.
RENEWALS_MAX: Final = 30
#: An agent counts connections for this time after a question.
COUNTING_S: Final = 5.0
#: Hosts that wait ask every second, and share one search for callers.
_CALLED_S: Final = 2.0

_log = structlog.get_logger(__name__)


type Action = Literal["start", "end", "show"]


class Ask(msgspec.Struct, frozen=True):
    """A request for the start or the end of a drain, or for its progress.

    With `force`, the guard is skipped, and an end does not wait for services to return.
    """

    action: Action
    drain: Drain
    force: bool = False


class Answer(msgspec.Struct, frozen=True):
    """The drain after a request. With `obstacles`, it has not started."""

    drain: DrainJson
    obstacles: tuple[Sentence, ...] = ()
    remaining: tuple[Sentence, ...] = ()
    notes: tuple[Sentence, ...] = ()


ASK: Final = LeaderRequest(b"drain\n", Ask, Answer)


@dataclass(slots=True)
class _Seen:
    """One version of a drain, in the memory of this leader."""

    index: int
    since_s: float
    heard_s: float
    renewals: int = 0
    #: The first and the last of the present series of questions about its progress.
    first_asked_s: float = -math.inf
    asked_s: float = -math.inf
    counted_s: float = -math.inf
    connections: Mapping[str, int] | None = None


class DrainKeeper:
    """The leader's part of drains.

    No place is given twice, since each decision sees all earlier ones: they are made under a lock,
    take effect only in the leader's term, and wait for a write whose outcome is unknown.

    Args:
        context: The parts of the server.
        servers: Returns the servers with their health.
        reach: Knows the callers of services.
        renew: Renews leases.
    """

    def __init__(
        self,
        context: Context,
        servers: Callable[[], Sequence[Member]],
        reach: MeshReach,
        renew: Callable[[Batch], Awaitable[RenewalResponse]],
    ) -> None:
        self._context, self._servers, self._reach, self._renew = context, servers, reach, renew
        self._now = context.clock.monotonic
        self._lock, self._wake = asyncio.Lock(), asyncio.Event()
        self._seen: dict[str, _Seen] = {}
        #: Changes that follow from renewals, by the name of the entry.
        self._due: dict[str, ConfigSet | ConfigDelete] = {}
        self._uncertain: tuple[ConfigSet | ConfigDelete, int] | None = None
        self._called: tuple[float, guard.Called] = -math.inf, {}
        context.leader.handle(ASK, self._answer)

    async def renew(self, batch: Batch) -> RenewalResponse:
        """Renew leases, and add the orders for hosts with a drain."""
        response = await self._renew(batch)
        drains, orders = drains_of(self._context.machine.state.config), {}
        for node in batch.nodes if drains else ():
            if fold(node.name) in drains and response.nodes.get(node.name, "unknown") != "unknown":
                own = [self._heard(node, each) for each in drains[fold(node.name)].values()]
                orders[node.name] = DrainOrders(
                    tuple(drain for order in own for drain in order.drains),
                    any(order.count for order in own),
                )
        return replace(response, drains=orders) if orders else response

    def _heard(self, node: NodeRenewal, drain: Drain) -> DrainOrders:
        """Let a drain follow the catalog, and return its orders.

        An agent sends a digest only if the catalog has all its changes, and it has carried out all
        earlier orders. So no change of the maintenance is in flight.
        """
        seen, now_s = self._seen_of(drain), self._now()
        seen.renewals, seen.heard_s = seen.renewals + 1, now_s
        if node.connections is not None:
            seen.connections, seen.counted_s = node.connections, now_s
        is_overdue = seen.renewals > RENEWALS_MAX and drain.phase is not Phase.ACTIVE
        has_check = self._has_check(drain)
        if is_overdue or (node.revives and node.digest not in ("", RESTART_DIGEST)):
            phase = drain.next_phase(has_check=has_check, is_overdue=is_overdue)
            if phase is not drain.phase:
                self._follow(replace(drain, phase=phase))
                self._wake.set()
        is_due = drain.phase is (Phase.ENDING if has_check else Phase.STARTING)
        order = replace(drain, services=())
        return DrainOrders((order,) if is_due else (), now_s - seen.asked_s < COUNTING_S)

    def _follow(self, new: Drain) -> None:
        """Write a drain soon. An ended one keeps only the services that are awaited."""
        if new.phase is Phase.ENDED:
            new = replace(new, services=guard.awaited(self._context.machine.state, new))
        if new != self._present(new):
            is_over = new.phase is Phase.ENDED and not new.services
            self._due[new.name] = self._command(new.name, None if is_over else new)

    async def run(self, term: int) -> None:
        """Write the changes that are due, and leave a drained leader's role, until cancelled."""
        self._seen, self._due = {}, {}
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(TICK_S):
                    await self._wake.wait()
            self._wake.clear()
            try:
                await self._tick(term)
            except RaftregError as error:
                _log.info("drains_checked_later", reason=error.message)

    async def _tick(self, term: int) -> None:
        state = self._context.machine.state
        self._seen = {name: it for name, it in self._seen.items() if (DRAIN, name) in state.config}
        for host, drains in drains_of(state.config).items():
            if not state.catalog.node_named(host) and all(map(self._has_gone, drains.values())):
                self._due |= {each.name: self._command(each.name, None) for each in drains.values()}
            elif "" in drains and drains[""].phase is Phase.ENDED:
                self._follow(drains[""])
        while self._due:
            command = self._due.pop(next(iter(self._due)))
            async with self._lock:
                await self._settle(term)
                await self._write(command, term)
        if host_drain(state.config, self._context.settings.node):
            fit = (it for it in self._servers() if it.voter and not guard.why_out(state, it))
            if successor := min(fit, key=lambda each: each.contact_s or 0.0, default=None):
                await self._context.replica.transfer_leadership(successor.id)

    def _has_gone(self, drain: Drain) -> bool:
        """Return whether a host outside the catalog will not return. A reboot also removes it."""
        if drain.is_joined:
            return accessors_of(drain.node)[0] not in self._context.machine.state.acl.tokens
        return self._now() - self._seen_of(drain).heard_s > self._context.settings.reap_after_s

    async def _answer(self, ask: Ask) -> Answer:
        """Handle a request. It may arrive twice."""
        await self._context.reads.read_index()
        if ask.action != "show":
            async with self._lock:
                if (term := self._context.leadership.term) is None:
                    raise NoLeader
                await self._settle(term)
                if found := await (self._end if ask.action == "end" else self._start)(ask, term):
                    return Answer(DrainJson(node=ask.drain.node), tuple(found))
        return await self._progress(ask)

    async def _start(self, ask: Ask, term: int) -> list[Sentence]:
        """Write a new drain, or return its obstacles."""
        state, present = self._context.machine.state, self._present(ask.drain)
        if present is not None and present.is_wanted:
            return []
        if len(state.config.names(DRAIN)) >= DRAINS_MAX:
            return [Sentence(f"There are {DRAINS_MAX} drains already.")]
        wanted = replace(ask.drain, services=guard.services_of(state, ask.drain))
        if not ask.force and (found := await self._obstacles(wanted)):
            return found
        services = sorted({*wanted.services, *(present.services if present else ())})
        _log.info("drain_started", node=wanted.node, instance=wanted.service_id, forced=ask.force)
        command = self._command(wanted.name, replace(wanted, services=tuple(services)))
        return await self._write(command, term)

    async def _obstacles(self, drain: Drain) -> list[Sentence]:
        """Return the reasons for which the cluster can't spare a host or instance now."""
        state = frozen_state(self._context.machine.state)
        if self._now() - self._called[0] > _CALLED_S:
            self._called = self._now(), await finish(self._reach.called(state))
        found = await finish(guard.shortages(state, drain, self._called[1]))
        return [*guard.lost_quorum(state, drain, self._servers()), *found]

    async def _end(self, ask: Ask, term: int) -> list[Sentence]:
        """Order the end of a drain, or of maintenance that began without one."""
        present = self._present(ask.drain)
        new = replace(present or ask.drain, services=()) if ask.force else present or ask.drain
        if (present and present.phase is not Phase.ENDED) or self._has_check(new):
            if present and present.phase is Phase.ENDING and new == present:
                return []
            new = replace(new, phase=Phase.ENDING, accessor=ask.drain.accessor)
            return await self._write(self._command(new.name, new), term)
        if present and ask.force:
            return await self._write(self._command(new.name, None), term)
        return []

    async def _progress(self, ask: Ask) -> Answer:
        """Describe a drain. The guard judges an active one again: others may have failed since."""
        state, asked = self._context.machine.state, ask.drain
        drain, lease = self._present(asked), state.catalog.check(asked.node, SERF_HEALTH)
        shown = DrainJson(
            node=asked.node,
            service_id=asked.service_id,
            phase=drain.phase.value if drain else "",
            maintenance=self._has_check(asked),
            host_alive=lease is not None and lease.status is not Status.CRITICAL,
            services=drain.services if drain else (),
        )
        if drain is None or drain.phase is not Phase.ACTIVE or not shown.host_alive:
            return Answer(shown)
        used, servers = self._in_use(drain), self._servers()
        remaining = [*remains.held(state, drain, servers), *(it for waits, it in used if waits)]
        notes = [each for waits, each in used if not waits]
        if [each.name for each in servers] == [drain.node] and not drain.service_id:
            notes.append(Sentence("It is the only server: nothing is written while it is down."))
        notes += await finish(guard.emptied(frozen_state(state), drain))
        if not ask.force:
            here = (it for it in drain.services if state.catalog.services_named(drain.node, it))
            remaining += await self._obstacles(replace(drain, services=tuple(here)))
        return Answer(shown, (), tuple(remaining), tuple(notes))

    def _in_use(self, drain: Drain) -> list[tuple[bool, Sentence]]:
        """Let the agent count connections, and return `remains.in_use` for its last count."""
        seen, now_s = self._seen_of(drain), self._now()
        if now_s - seen.asked_s > COUNTING_S:
            seen.first_asked_s = now_s
        seen.asked_s = now_s
        # A count from before the callers knew of the maintenance proves nothing.
        is_fresh = seen.counted_s > max(seen.first_asked_s, seen.since_s + remains.SPREAD_S)
        age_s = now_s - (seen.since_s if is_fresh else seen.first_asked_s)
        state = self._context.machine.state
        return list(remains.in_use(state, drain, seen.connections if is_fresh else None, age_s))

    def _present(self, asked: Drain) -> Drain | None:
        drains = drains_of(self._context.machine.state.config)
        return drains.get(fold(asked.node), {}).get(asked.service_id)

    def _has_check(self, drain: Drain) -> bool:
        check = self._context.machine.state.catalog.check(drain.node, drain.check_id)
        return check is not None and check.status is Status.CRITICAL

    def _index(self, name: str) -> int:
        row = self._context.machine.state.config.get((DRAIN, name))
        return row.modify_index if row else 0

    def _seen_of(self, drain: Drain) -> _Seen:
        seen, index = self._seen.get(drain.name), self._index(drain.name)
        if seen is None or seen.index != index:
            seen = self._seen[drain.name] = _Seen(index, self._now(), self._now())
        return seen

    def _command(self, name: str, new: Drain | None) -> ConfigSet | ConfigDelete:
        """Return the command that replaces the present version of a drain, and no other one."""
        if new is None:
            return ConfigDelete(kind=DRAIN, name=name, cas=self._index(name))
        entry = ConfigEntry(kind=DRAIN, name=name, body=msgspec.to_builtins(new))
        return ConfigSet(entry=entry, cas=self._index(name))

    async def _settle(self, term: int) -> None:
        """Repeat a write of this term whose outcome is unknown. It takes effect at most once."""
        if self._uncertain is not None and self._uncertain[1] == term:
            await self._write(*self._uncertain)

    async def _write(self, command: ConfigSet | ConfigDelete, term: int) -> list[Sentence]:
        """Propose a command; return its refusal, if any. Raises as `propose_in_term`."""
        context, self._uncertain = self._context, (command, term)
        origin = by_servers(context.clock, "drain")
        outcome = await propose_in_term(context.replica, command, term, origin)
        self._uncertain = None
        return [Sentence(outcome.result.message)] if isinstance(outcome.result, Refused) else []
