"""All decisions for a call: their order, and that an ended call holds nothing."""

import random
import weakref
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from raftreg.core.config.entries.access import Permission
from raftreg.core.config.entries.mesh_settings import (
    Abort,
    Bandwidth,
    Blackhole,
    BreakerSettings,
    BulkheadSettings,
    Delay,
    OtherService,
    Rate,
    RateLimitSettings,
    RetrySettings,
    TimeoutSettings,
)
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.core.config.intentions import Intention
from raftreg.mesh.call_machine import Misuse
from raftreg.mesh.decide import Mesh, UnknownUpstream
from raftreg.mesh.events import (
    CallEnded,
    Event,
    NotRepeated,
    Repeated,
    Result,
)
from raftreg.mesh.intention import Intentions
from raftreg.mesh.resilience.fallback import FallbackSettings, FixedAnswer
from raftreg.mesh.resilience.fault import FaultRule, Outage
from raftreg.mesh.resilience.last_good import Answer
from raftreg.mesh.resilience.retry import Stop
from raftreg.mesh.resilience.retry_on import UNBEGUN_HEADER
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.steps import Done, Refusal, Send, Substitute, Wait, WaitFor
from raftreg.mesh.types import Call, Failure, Outcome, Reason
from raftreg.mesh.upstream import MeshTable, Moment, UpstreamConfig
from tests.mesh.decide_rig import (
    BAD,
    GET,
    OK,
    PLAIN,
    RESET,
    Rig,
    failing_over,
    instances,
    refusal,
)


def test_good_call() -> None:
    """A call that goes well is sent once, passed on, and gives back all it held."""
    rig = Rig()
    machine = rig.begin()
    assert isinstance(machine.step, Send)
    assert machine.step.instance.key in {"a", "b"}
    assert machine.step.timeout_s == 15.0
    assert rig.mesh.calls == 1
    assert isinstance(machine.finished(OK, 1.1), Done)
    assert rig.mesh.calls == 1
    machine.close(1.2)
    machine.close(1.3)
    rig.at_rest()
    (ended,) = rig.told(CallEnded)
    assert (ended.result, ended.status, ended.attempts, ended.source) == (
        Result.ANSWERED,
        200,
        1,
        "web",
    )


def test_repeat_goes_elsewhere() -> None:
    """A failed attempt is repeated after its wait, on another instance, within the same call."""
    rig = Rig()
    machine = rig.begin()
    assert isinstance(machine.step, Send)
    first = machine.step.instance.key
    step = machine.finished(BAD, 1.0)
    assert isinstance(step, Wait)
    assert step.what is WaitFor.REPEAT
    assert next(iter(rig.mesh.targets())).bulkhead.in_flight == 0
    assert machine.resume(step.until_s - 0.001) is step
    again = machine.resume(step.until_s)
    assert isinstance(again, Send)
    assert (again.number, again.instance.key != first) == (2, True)
    machine.finished(OK, 2.0)
    machine.close(2.0)
    rig.at_rest()
    assert len(rig.told(Repeated)) == 1


def test_unsafe_call_is_not_repeated() -> None:
    """A POST that may have taken effect gets the answer of its one attempt."""
    rig = Rig()
    machine = rig.begin(Call(method="POST", path="/"))
    assert isinstance(machine.finished(BAD, 1.0), Done)
    machine.close(1.0)
    lost = rig.begin(Call(method="POST", path="/"))
    lost.finished(RESET, 1.0)
    assert refusal(lost) == Refusal(Reason.UPSTREAM_FAILED, 502, 0.0, "reset", begun=True)
    assert [event.why for event in rig.told(NotRepeated)] == [Stop.UNSAFE] * 2
    late = rig.begin(Call(method="POST", path="/"))
    late.finished(Outcome(failure=Failure.TIMEOUT), 1.0)
    assert refusal(late).status == 504
    rig.at_rest()


def test_what_a_sidecar_did_not_pass_on_goes_elsewhere() -> None:
    """Whatever the method; a service without a sidecar may have such a header from anywhere."""
    told = {UNBEGUN_HEADER: "1"}
    for secure, repeated in ((True, Wait), (False, Done)):
        rig = Rig()
        there = [msgspec.structs.replace(each, secure=secure) for each in instances("a", "b")]
        rig.mesh.update("api", there, 0.0)
        machine = rig.begin(Call(method="POST", path="/"))
        assert isinstance(machine.finished(BAD, 1.0, headers=told), repeated)
        machine.abandon(1.0)
        rig.at_rest()


def test_nothing_to_call() -> None:
    """Without instances the call is refused at once, and an unknown upstream is told apart."""
    rig = Rig(keys=())
    assert refusal(rig.begin()) == Refusal(Reason.NO_INSTANCE, 503, detail="api")
    with pytest.raises(UnknownUpstream):
        rig.mesh.begin("nobody", GET, 0.0)
    rig.at_rest()


@pytest.mark.parametrize("gone", [True, False])
def test_failover(*, gone: bool) -> None:
    """Without healthy instances, or with an open breaker, calls go to the failover target."""
    events: list[Event] = []
    breaker = BreakerSettings(consecutive_failures_max=1)
    table = MeshTable(
        upstreams={"api": UpstreamConfig(routes=failing_over())},
        settings={
            "api": ServiceSettings(breaker=breaker, retry=RetrySettings(retries_max=0)),
        },
    )
    mesh = Mesh(random.Random(1), events.append, table=table, moment=Moment(0.0, 1e9))
    mesh.update("spare.default.default.dc1", instances("s"), 0.0)
    if not gone:
        mesh.update("api.default.default.dc1", instances("a"), 0.0)
        machine = mesh.begin("api", GET, 1.0)
        assert isinstance(machine.step, Send)
        assert machine.step.instance.key == "a"
        machine.finished(BAD, 1.0)
        machine.close(1.0)
    machine = mesh.begin("api", GET, 1.0)
    assert isinstance(machine.step, Send)
    assert machine.step.instance.key == "s"
    machine.abandon(1.0)
    assert mesh.calls == 0


def test_failover_before_panic() -> None:
    """Instances that fail their checks are called only when no other target has healthy ones."""
    table = MeshTable(upstreams={"api": UpstreamConfig(routes=failing_over())})
    mesh = Mesh(random.Random(1), lambda event: None, table=table, moment=Moment(0.0, 1e9))
    mesh.update("api.default.default.dc1", instances("a"), 0.0, critical=["a"])
    for critical, expected in ([], "s"), (["s"], "a"):
        mesh.update("spare.default.default.dc1", instances("s"), 0.0, critical=critical)
        machine = mesh.begin("api", GET, 1.0)
        assert isinstance(machine.step, Send)
        assert machine.step.instance.key == expected
        machine.abandon(1.0)


def test_bulkhead_queues_and_wakes() -> None:
    """Who finds no place waits and is woken by the next that leaves; who finds no queue goes."""
    bulkhead = BulkheadSettings(concurrent_max=1, queue_max=1, wait_s_max=2.0)
    rig = Rig(msgspec.structs.replace(PLAIN, bulkhead=bulkhead, limits_streams=True))
    woken: list[str] = []
    first = rig.begin()
    second = rig.begin(wake=lambda: woken.append("second"))
    assert second.step == Wait(WaitFor.PLACE, 3.0)
    assert refusal(rig.begin()) == Refusal(Reason.OVERLOAD, 503, 0.0, "queue-full")
    assert second.resume(1.5) == Wait(WaitFor.PLACE, 3.0)
    first.finished(OK, 2.0)
    assert woken == []
    first.close(2.0)
    assert woken == ["second"]
    assert isinstance(second.resume(2.0), Send)
    third = rig.begin(now_s=2.0)
    assert isinstance(third.resume(4.0), Refusal)
    assert refusal(third).detail == "waited-too-long"
    second.abandon(5.0)
    rig.at_rest()


def test_call_that_waited_in_vain_is_forgotten() -> None:
    """Nothing refers to its connection any more, while the service stays slow."""

    class Connection:
        """Connection of the caller."""

        def wake(self) -> None:
            """Do nothing."""

    bulkhead = BulkheadSettings(concurrent_max=1, queue_max=1, wait_s_max=2.0)
    rig = Rig(msgspec.structs.replace(PLAIN, bulkhead=bulkhead))
    first, connection = rig.begin(), Connection()
    known = weakref.ref(connection)
    late = rig.begin(wake=connection.wake)
    assert isinstance(late.resume(3.0), Refusal)
    del late, connection
    assert known() is None
    first.abandon(3.0)
    rig.at_rest()


def test_place_that_comes_too_late() -> None:
    """A place that comes after the deadline is given back at once."""
    rig = Rig(
        msgspec.structs.replace(
            PLAIN,
            bulkhead=BulkheadSettings(concurrent_max=1, wait_s_max=60.0),
            timeouts=TimeoutSettings(request_s=2.0),
        )
    )
    first, second = rig.begin(), rig.begin()
    first.finished(OK, 2.5)
    first.close(2.5)
    second.resume(3.5)
    assert refusal(second).reason is Reason.DEADLINE
    rig.at_rest()


def test_deadline_bounds_all_attempts() -> None:
    """A call whose time is up is not repeated, and a caller's header shortens it."""
    rig = Rig(msgspec.structs.replace(PLAIN, timeouts=TimeoutSettings(request_s=10.0)))
    machine = rig.begin(
        Call(method="GET", path="/", headers={"x-raftreg-deadline": "500"}), now_s=1.0
    )
    assert isinstance(machine.step, Send)
    assert machine.step.timeout_s == 0.5
    machine.finished(Outcome(failure=Failure.TIMEOUT, duration_s=0.5), 1.5)
    assert refusal(machine).reason is Reason.DEADLINE
    bad = rig.begin(Call(headers={"x-raftreg-deadline": "soon"}))
    assert refusal(bad).reason is Reason.BAD_REQUEST
    rig.at_rest()


def fault(fault: Any, **fields: Any) -> ServiceSettings:
    """Return settings with one fault for an hour."""
    rules = (FaultRule(fault=fault, until_unix_s=1e9 + 3600, **fields),)
    return msgspec.structs.replace(PLAIN, faults=rules)


def test_faults() -> None:
    """An abort answers, a delay holds the call, a black hole until its time, all with an end."""
    rig = Rig(fault(Abort(status=418)))
    assert refusal(rig.begin()) == Refusal(Reason.FAULT, 418)
    assert isinstance(rig.begin(now_s=4000.0).step, Send)
    rig = Rig(fault(Delay(delay_s=2.0)))
    machine = rig.begin()
    assert machine.step == Wait(WaitFor.FAULT, 3.0)
    assert isinstance(machine.resume(3.0), Send)
    machine.abandon(3.0)
    rig.at_rest()
    rig = Rig(fault(Blackhole()))
    machine = rig.begin()
    assert machine.step == Wait(WaitFor.FAULT, 16.0)
    assert machine.resume(16.0) == Refusal(Reason.FAULT, 0, 0.0, "blackhole")
    rig.at_rest()
    rig = Rig(fault(Bandwidth(bytes_per_s=10.0)))
    machine = rig.begin()
    assert isinstance(machine.step, Send)
    assert machine.step.bandwidth == Bandwidth(bytes_per_s=10.0)
    machine.abandon(1.0)
    rig.at_rest()


def test_rate_limit() -> None:
    """A source that asks for more than its share is refused, and told when to come again."""
    limit = RateLimitSettings(rate=Rate(per_s=2.0, burst=1))
    rig = Rig(msgspec.structs.replace(PLAIN, rate_limit=limit))
    rig.done(OK)
    assert refusal(rig.begin()) == Refusal(Reason.RATE_LIMIT, 429, 0.5)
    rig.at_rest()


def test_intentions_come_first() -> None:
    """Who is not allowed is refused before anything is spent on the call."""
    rules = Intentions(
        [Intention(source="web", destination="api", action="allow", precedence=9)],
        default_allow=False,
    )
    rig = Rig(intentions=rules)
    rig.done(OK)
    stranger = rig.begin(msgspec.structs.replace(GET, source="bad"))
    assert refusal(stranger) == Refusal(Reason.DENIED, 403, 0.0, "default policy")
    rig.at_rest()


def test_fallback_answer() -> None:
    """A fixed answer stands in for a failure, and for a bad answer, but not for a good one."""
    fixed = Answer(status=200, body=b"sorry")
    rig = Rig(
        msgspec.structs.replace(
            PLAIN,
            retry=RetrySettings(retries_max=0),
            fallback=FallbackSettings(steps=(FixedAnswer(answer=fixed),)),
        )
    )
    rig.done(OK)
    for outcome in (BAD, RESET):
        machine = rig.begin()
        step = machine.finished(outcome, 1.0)
        assert isinstance(step, Substitute)
        assert (step.answer.body, step.reason) == (b"sorry", Reason.UPSTREAM_FAILED)
    assert [event.result for event in rig.told(CallEnded)] == [
        Result.ANSWERED,
        Result.FELL_BACK,
        Result.FELL_BACK,
    ]
    rig.at_rest()


def test_fallback_service() -> None:
    """Another service is called instead; services that point at each other end."""
    to = {
        name: msgspec.structs.replace(
            PLAIN,
            retry=RetrySettings(retries_max=0),
            fallback=FallbackSettings(steps=(OtherService(service=other),)),
        )
        for name, other in (("api", "spare"), ("spare", "api"))
    }
    rig = Rig(to["api"], spare=to["spare"])
    machine = rig.begin()
    step = machine.finished(RESET, 1.0)
    assert isinstance(step, Send)
    assert step.instance.key == "spare-1"
    machine.finished(RESET, 1.0)
    assert refusal(machine).reason is Reason.UPSTREAM_FAILED
    assert [event.upstream for event in rig.told(CallEnded)] == ["api"]
    rig.at_rest()


def test_no_other_service_without_the_request() -> None:
    """What can't be sent again is not sent to another service; a fixed answer still comes."""
    fixed = FixedAnswer(answer=Answer(status=200, body=b"sorry"))
    for steps in ((OtherService(service="spare"),), (OtherService(service="spare"), fixed)):
        rig = Rig(
            msgspec.structs.replace(
                PLAIN,
                retry=RetrySettings(retries_max=0),
                fallback=FallbackSettings(steps=steps),
            ),
            spare=PLAIN,
        )
        machine = rig.begin()
        step = machine.finished(RESET, 1.0, replayable=False)
        assert isinstance(step, Refusal if len(steps) == 1 else Substitute)
        rig.at_rest()


def test_a_method_that_does_not_fit_is_refused() -> None:
    """A method that does not fit the step is refused, and changes nothing."""
    rig = Rig()
    machine = rig.begin()
    with pytest.raises(Misuse):
        machine.resume(1.0)
    with pytest.raises(Misuse):
        machine.close(1.0)
    machine.finished(OK, 1.0)
    with pytest.raises(Misuse):
        machine.finished(OK, 1.0)
    machine.close(1.0)
    with pytest.raises(Misuse):
        machine.finished(OK, 1.0)
    rig.at_rest()


def test_an_open_call_keeps_only_its_upstream_and_its_fallbacks() -> None:
    def falling_to(name: str) -> ServiceSettings:
        return replace(PLAIN, fallback=FallbackSettings(steps=(OtherService(service=name),)))

    rig = Rig(falling_to("spare"), spare=falling_to("last"), last=falling_to("api"), other=PLAIN)
    former = weakref.WeakValueDictionary(rig.mesh.upstreams)
    machine = rig.begin()
    rig.mesh.configure(rig.table, Moment(1.0, 1e9))
    assert former.keys() & rig.mesh.upstreams.keys() == {"api", "spare", "last"}
    assert rig.mesh.in_use() == {"api", "spare", "last"}
    machine.finished(OK, 1.0)
    machine.close(1.0)
    del machine
    rig.mesh.sweep(2.0)
    assert (dict(former), rig.mesh.in_use()) == ({}, set())


def test_configuration_is_swapped_whole() -> None:
    """What did not change keeps what it learned, running calls finish, a bad one changes naught."""
    breaker = BreakerSettings(consecutive_failures_max=1, open_s=50.0)
    settings = msgspec.structs.replace(PLAIN, breaker=breaker, retry=RetrySettings(retries_max=0))
    rig = Rig(settings, spare=PLAIN)
    running = rig.mesh.begin("spare", GET, 1.0)
    rig.done(BAD)
    rig.mesh.configure(msgspec.structs.replace(rig.table, revision="2"), Moment(2.0, 1e9 + 2))
    assert rig.mesh.revision == "2"
    assert refusal(rig.begin(now_s=2.0)).reason is Reason.CIRCUIT_OPEN
    reset = msgspec.structs.replace(
        rig.table, settings={"api": msgspec.structs.replace(settings, breaker=None)}, revision="3"
    )
    rig.mesh.configure(reset, Moment(3.0, 1e9 + 3))
    rig.done(OK, now_s=3.0)
    rule = FaultRule(fault=Abort(), until_unix_s=9e9)
    bad = msgspec.structs.replace(
        rig.table,
        settings={"api": msgspec.structs.replace(PLAIN, faults=(rule,) * 65)},
        revision="4",
    )
    with pytest.raises(MeshConfigError, match="faults"):
        rig.mesh.configure(bad, Moment(4.0, 1e9 + 4))
    assert rig.mesh.revision == "3"
    rig.mesh.configure(MeshTable(revision="5"), Moment(5.0, 1e9 + 5))
    assert rig.mesh.calls == 1
    assert isinstance(running.finished(OK, 5.0), Done)
    running.close(5.0)
    rig.at_rest()


def test_tcp_call() -> None:
    """A call without a method is repeated when no connection was made, and else not."""
    rig = Rig()
    plain = Call()
    machine = rig.begin(plain)
    assert isinstance(machine.finished(Outcome(failure=Failure.CONNECT), 1.0), Wait)
    machine.abandon(1.0)
    machine = rig.begin(plain)
    machine.finished(Outcome(), 1.0)
    machine.close(1.0)
    rig.at_rest()


def test_permissions_need_a_request() -> None:
    """A connection that is passed on whole can't be told from any request: none is let in."""
    public: Permission = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
    rules = Intentions([Intention(source="web", destination="api", permissions=(public,))])
    rig = Rig(intentions=rules)
    rig.done(OK)
    stranger = rig.begin(Call(source="web"))
    assert refusal(stranger).reason is Reason.DENIED


def test_caller_with_less_time() -> None:
    """A caller that stops waiting earlier shortens the call; one with more time does not."""
    rig = Rig()
    send = rig.begin(deadline_s=3.0).step
    assert isinstance(send, Send)
    assert (send.deadline_s, send.timeout_s) == (3.0, 2.0)
    machine = rig.begin(deadline_s=1e6)
    assert machine.deadline_s == 16.0
    assert machine.timeouts == PLAIN.timeouts
    assert refusal(rig.begin(deadline_s=1.0)).reason is Reason.DEADLINE


@pytest.mark.parametrize(
    ("outage", "reason", "begun"),
    [
        (Outage.RESET, Reason.UPSTREAM_FAILED, True),
        (Outage.EXHAUSTED, Reason.OVERLOAD, False),
    ],
)
def test_an_outage_looks_like_a_real_one(outage: Outage, reason: Reason, begun: bool) -> None:
    """Calls fail for the same reason, so that a fallback can help; then they succeed again."""
    rig = Rig()
    rig.mesh.upstreams["api"].faults.order_outage((10.0, outage))
    step = rig.begin(now_s=9.0).step
    assert isinstance(step, Refusal)
    assert (step.reason, step.begun) == (reason, begun)
    assert isinstance(rig.begin(now_s=10.0).step, Send)
    fixed = FixedAnswer(answer=Answer(status=200, body=b"spare"))
    rig = Rig(msgspec.structs.replace(PLAIN, fallback=FallbackSettings(steps=(fixed,))))
    rig.mesh.upstreams["api"].faults.order_outage((10.0, outage))
    assert isinstance(rig.begin(now_s=9.0).step, Substitute)
