"""In any order of events, every call ends once with a reason, and holds nothing after that."""

from collections import Counter

import msgspec
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from raftreg.core.config.entries.mesh_settings import (
    Abort,
    Blackhole,
    BreakerSettings,
    BulkheadSettings,
    Condition,
    Delay,
    OtherService,
    OutlierSettings,
    Rate,
    RateLimitSettings,
    RetrySettings,
    TimeoutSettings,
)
from raftreg.mesh.call_machine import CallMachine, Stage
from raftreg.mesh.events import (
    AttemptBegan,
    AttemptEnded,
    CallEnded,
    VersionCalled,
)
from raftreg.mesh.resilience.fallback import FallbackSettings
from raftreg.mesh.resilience.fault import FaultRule
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.steps import STATUSES, Done, Refusal, Send, Substitute, Wait
from raftreg.mesh.types import Call, Failure, Outcome, Reason
from raftreg.mesh.upstream import Moment
from tests.mesh.decide_rig import (
    BAD,
    OK,
    PLAIN,
    RESET,
    Rig,
    instances,
)
from tests.support.properties import examples

BUSY = ServiceSettings(
    breaker=BreakerSettings(consecutive_failures_max=4, open_s=1.0, trials_max=1),
    instance_breaker=BreakerSettings(consecutive_failures_max=2, open_s=1.0, trials_max=1),
    outlier=OutlierSettings(consecutive_5xx=2, base_ejection_s=1.0, max_ejected=0.5),
    bulkhead=BulkheadSettings(concurrent_max=2, queue_max=2, wait_s_max=1.0),
    retry=RetrySettings(conditions=frozenset({Condition.SERVER_ERROR}), retries_max=2),
    timeouts=TimeoutSettings(request_s=3.0),
    fallback=FallbackSettings(steps=(OtherService(service="spare"),)),
    rate_limit=RateLimitSettings(rate=Rate(per_s=20.0, burst=20)),
    faults=(
        FaultRule(fault=Delay(delay_s=0.5), until_unix_s=1e9 + 86_400, percent=10.0),
        FaultRule(fault=Blackhole(), until_unix_s=1e9 + 86_400, percent=5.0),
        FaultRule(fault=Abort(), until_unix_s=1e9 + 86_400, percent=5.0),
    ),
)
OUTCOMES = st.sampled_from(
    [OK, OK, BAD, RESET, Outcome(status=404), *(Outcome(failure=each) for each in Failure)]
)


class AnyOrder(RuleBasedStateMachine):
    """Calls begin, end, wait and are abandoned in any order while instances and configuration
    change.
    """

    def __init__(self) -> None:
        super().__init__()
        self.rig = Rig(BUSY, keys=("a", "b", "c"), spare=PLAIN)
        faults = FaultRule(fault=Delay(delay_s=0.1), until_unix_s=1e9 + 10, percent=50.0)
        self.tables = [
            self.rig.table,
            msgspec.structs.replace(self.rig.table, settings={"spare": BUSY}),
            msgspec.structs.replace(
                self.rig.table,
                settings={"api": msgspec.structs.replace(BUSY, faults=(faults,))},
            ),
        ]
        # As if a rollout had given all calls to the new version. All tables have the same routes.
        only = self.rig.table.upstreams["api"].routes.only
        msgspec.structs.force_setattr(only, "version", Leg.NEW)
        #: Number of results of a version that were reported for each call.
        self.results: Counter[CallMachine] = Counter()
        self.now_s = 1.0
        self.calls: list[CallMachine] = []
        self.begun = 0

    def live(self) -> list[CallMachine]:
        """Return the calls that are not over."""
        return [each for each in self.calls if each.stage is not Stage.OVER]

    @rule(method=st.sampled_from(["GET", "POST", ""]), source=st.sampled_from("xy"))
    def begin(self, method: str, source: str) -> None:
        """Begin a call."""
        self.begun += 1
        call = Call(method=method, source=source)
        self.calls = [*self.live(), self.rig.begin(call, self.now_s)]
        self.check(self.calls[-1])

    @precondition(lambda self: self.live())
    @rule(data=st.data(), outcome=OUTCOMES, broke=st.booleans(), replayable=st.booleans())
    def go_on(
        self, data: st.DataObject, outcome: Outcome, *, broke: bool, replayable: bool
    ) -> None:
        """Carry out the step of a call."""
        machine = data.draw(st.sampled_from(self.live()))
        match machine.step:
            case Send():
                machine.finished(outcome, self.now_s, replayable=replayable)
            case Wait():
                machine.resume(self.now_s)
            case Done():
                machine.close(self.now_s, broke=broke)
            case _:
                raise AssertionError(machine.step)
        self.check(machine)

    @precondition(lambda self: self.live())
    @rule(data=st.data())
    def leave(self, data: st.DataObject) -> None:
        """Abandon a call."""
        machine = data.draw(st.sampled_from(self.live()))
        machine.abandon(self.now_s)
        machine.abandon(self.now_s)
        assert machine.stage is Stage.OVER
        self.check_result(machine)

    @rule(passed_s=st.sampled_from([0.05, 0.5, 1.5, 5.0]))
    def pass_time(self, passed_s: float) -> None:
        """Let time pass."""
        self.now_s += passed_s
        self.rig.mesh.sweep(self.now_s)

    @rule(keys=st.sets(st.sampled_from("abcd")), critical=st.sets(st.sampled_from("ab")))
    def change_instances(self, keys: set[str], critical: set[str]) -> None:
        """Replace the instances."""
        self.rig.mesh.update("api", instances(*sorted(keys)), self.now_s, critical)

    @rule(at=st.integers(0, 2))
    def configure(self, at: int) -> None:
        """Replace the configuration."""
        self.rig.mesh.configure(self.tables[at], Moment(self.now_s, 1e9 + self.now_s))

    def check(self, machine: CallMachine) -> None:
        """Check that an ended call has a reason, and that another one has a step."""
        self.check_result(machine)
        step = machine.step
        assert (machine.stage is Stage.OVER) == isinstance(step, Refusal | Substitute) or (
            isinstance(step, Done)
        )
        if isinstance(step, Refusal):
            assert step.reason in Reason
            assert step.reason is Reason.FAULT or step.status >= 400
            assert step.reason in STATUSES or step.reason is Reason.FAULT

    def check_result(self, machine: CallMachine) -> None:
        """Check that each call that was sent has one result for its version, and no other two."""
        self.results[machine] += len(self.rig.told(VersionCalled)) - self.results.total()
        wanted = {1} if machine.stage is Stage.OVER and machine.attempts else {0, 1}
        assert self.results[machine] in wanted

    @invariant()
    def gauges_agree(self) -> None:
        """Check the number of open calls, and that no more calls ended than began."""
        assert self.rig.mesh.calls == len(self.live())
        assert len(self.rig.told(CallEnded)) == self.begun - len(self.live())
        sent = sum(each.stage is Stage.SENT for each in self.live())
        assert len(self.rig.told(AttemptBegan)) - len(self.rig.told(AttemptEnded)) == sent

    def teardown(self) -> None:
        """Check that nothing is held after all calls have ended."""
        for machine in self.live():
            machine.abandon(self.now_s)
        self.rig.at_rest()


TestAnyOrder = AnyOrder.TestCase
TestAnyOrder.settings = hypothesis_settings(
    max_examples=examples(60), stateful_step_count=40, deadline=None
)
