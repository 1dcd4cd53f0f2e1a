"""All decisions about calls of one proxy, for the sidecar and the client library.

    machine = mesh.begin("api", call, now_s)
    while True:
        match machine.step:
            case Send():        send the request; machine.finished(outcome, now_s)
            case Wait():        wait; machine.resume(now_s)
            case Done():        pass the response on; machine.close(now_s); stop
            case Refusal():     respond with its status and reason; stop
            case Substitute():  respond with its content; stop

A configuration is replaced as a whole. It is built first, and an invalid one changes nothing. Open
calls continue with the configuration under which they began. Measurements are kept for upstreams
that did not change.
"""

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from raftreg.mesh.call_machine import CallMachine
from raftreg.mesh.edge_call import EdgeCall, by_caller
from raftreg.mesh.events import Event
from raftreg.mesh.resilience.rate_limit import RateLimit
from raftreg.mesh.target import TargetState
from raftreg.mesh.types import Call, Instance, Randomness
from raftreg.mesh.upstream import (
    Environment,
    Generation,
    MeshTable,
    Moment,
    Upstream,
)


class UnknownUpstream(LookupError):
    """The configuration has no upstream with this name."""


class Mesh:
    """Decisions about the calls of one sidecar or client.

    Args:
        rng: Source of random numbers.
        sink: Called with each event; must not raise.
        table: First configuration.
        moment: Present time.

    Raises:
        MeshConfigError: The configuration is invalid.
    """

    def __init__(
        self,
        rng: Randomness,
        sink: Callable[[Event], None],
        *,
        table: MeshTable | None = None,
        moment: Moment,
    ) -> None:
        self._environment = Environment(rng, sink)
        #: Last arguments of `update` by target id: the instances and the keys of the critical ones.
        self._instances: dict[str, tuple[Sequence[Instance], Collection[str]]] = {}
        self._revision = ""
        self._new_call: Callable[..., CallMachine] = CallMachine
        self._upstreams: dict[str, Upstream] = {}
        self._generations: dict[str, Generation] = {}
        #: Replaced generations that still have open calls.
        self._earlier: list[Generation] = []
        if table is not None:
            self.configure(table, moment)

    # -- configuration -------------------------------------------------------------------------

    def configure(self, table: MeshTable, moment: Moment) -> None:
        """Replace the configuration as a whole.

        Args:
            table: The new configuration.
            moment: Present time. The ends of injected faults are computed from it.

        Raises:
            MeshConfigError: It is invalid. The present one stays.
        """
        before = self._upstreams
        upstreams = {
            name: Upstream(name, config, table, self._environment, moment, before.get(name))
            for name, config in table.upstreams.items()
        }
        targets = {id_ for upstream in upstreams.values() for id_ in upstream.targets}
        self._instances = {id_: found for id_, found in self._instances.items() if id_ in targets}
        for name, upstream in upstreams.items():
            previous = before[name].targets.values() if name in before else ()
            self._fill(upstream, set(map(id, previous)), moment.now_s)
        self._earlier = self._called()
        self._revision, self._upstreams = table.revision, upstreams
        self._generations = {
            name: Generation(self._environment, each, upstreams) for name, each in upstreams.items()
        }
        self._new_call = EdgeCall if table.at_edge else by_caller(table.edges)
        self._limit_customers(table)

    def _limit_customers(self, table: MeshTable) -> None:
        """Replace the rate limits of customers. Unchanged limits keep their buckets."""
        limits = self._environment.customer_limits
        before = dict(limits)
        limits.clear()
        for service, settings in table.customer_limits.items():
            kept = service in before and before[service].settings == settings
            limits[service] = before[service] if kept else RateLimit(settings)

    def _called(self) -> list[Generation]:
        """Return the generations with open calls."""
        return [each for each in (*self._earlier, *self._generations.values()) if each.calls]

    def update(
        self,
        target_id: str,
        instances: Sequence[Instance],
        now_s: float,
        critical: Collection[str] = (),
    ) -> None:
        """Replace the instances of a target in all upstreams that use it.

        Args:
            target_id: Id of the target. An unknown one is ignored.
            instances: All instances that meet its filter.
            now_s: Monotonic time in seconds.
            critical: Keys of the instances with failing checks.
        """
        found = (tuple(instances), frozenset(critical))
        if self._instances.get(target_id) == found:  # the most common case
            return
        earlier = (each for generation in self._earlier for each in generation.upstreams.values())
        states = [
            state
            for upstream in (*earlier, *self._upstreams.values())
            if (state := upstream.targets.get(target_id)) is not None
        ]
        for state in {id(each): each for each in states}.values():
            # A call that began before its target had rules was not checked by them.
            is_unchecked = state.target.rules is None and states[-1].target.rules is not None
            usable = [each for each in instances if each.secure] if is_unchecked else instances
            state.update(state.target.members(usable), now_s, critical)
        if states:
            self._instances[target_id] = found

    def _fill(self, upstream: Upstream, kept: Collection[int], now_s: float) -> None:
        """Set the instances of the target states that this configuration created.

        They come from earlier calls of `update`. A target without such a call stays empty.

        Args:
            upstream: Upstream with the target states.
            kept: `id()` of each target state that the previous configuration used too. These have
                their instances already.
            now_s: Monotonic time in seconds.
        """
        for id_, state in upstream.targets.items():
            if id(state) not in kept and id_ in self._instances:
                instances, critical = self._instances[id_]
                state.update(state.target.members(instances), now_s, critical)

    # -- calls ---------------------------------------------------------------------------------

    def begin(
        self,
        upstream: str,
        call: Call,
        now_s: float,
        *,
        request_target: str = "",
        wake: Callable[[], None] | None = None,
        deadline_s: float = math.inf,
        inherited_s: float = math.inf,
    ) -> CallMachine:
        """Begin a call. The `step` of the result says what to do.

        Args:
            upstream: Name of the upstream.
            call: The call.
            now_s: Monotonic time in seconds.
            request_target: Path and query as they were sent, the key of last good responses.
            wake: Called when a wait for a place ends early. It must only note that `resume` is due.
                None: `resume` is called at the end of the wait.
            deadline_s: Monotonic time when the caller stops waiting. Request headers and settings
                can end the call earlier.
            inherited_s: Deadline of the work that the call is a part of. Like one in a header,
                it may be short (`raftreg.mesh.blame`).

        Raises:
            UnknownUpstream: The configuration has no upstream with this name.
        """
        generation = self._generations.get(upstream)
        if generation is None:
            raise UnknownUpstream(upstream)
        generation.calls += 1
        found = generation.upstream
        return self._new_call(
            found, call, request_target, generation, wake, now_s, deadline_s, inherited_s
        )

    # -- time ----------------------------------------------------------------------------------

    def sweep(self, now_s: float) -> None:
        """End ejections, check failure rates, and plan retries, as far as they are due.

        Called by a timer about once a second. Calls do not depend on it.
        """
        self._earlier = [each for each in self._earlier if each.calls]
        for state in self.targets():
            state.sweep(now_s)
        for upstream in self._upstreams.values():
            if upstream.learner is not None:
                upstream.learner.turn(now_s)

    # -- state ---------------------------------------------------------------------------------

    @property
    def revision(self) -> str:
        """Revision of the present configuration."""
        return self._revision

    @property
    def calls(self) -> int:
        """Number of open calls, including those under earlier configurations."""
        return sum(each.calls for each in self._called())

    def in_use(self) -> set[str]:
        """Return the names of the upstreams that open calls may need."""
        return {name for each in self._called() for name in each.upstreams}

    @property
    def upstreams(self) -> Mapping[str, Upstream]:
        """Upstreams by name."""
        return self._upstreams

    def targets(self) -> Iterator[TargetState]:
        """Iterate over all targets of the present configuration."""
        for upstream in self._upstreams.values():
            yield from upstream.targets.values()
