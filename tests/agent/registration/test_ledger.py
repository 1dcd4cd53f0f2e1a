from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from raftreg.client.liveness.port_check import FOLLOWS_INSTANCE
from raftreg.core import commands
from raftreg.core.apply import DECLARATIONS, apply
from raftreg.core.catalog.digest import node_digest
from raftreg.core.commands import NodeSync
from raftreg.core.state import State
from raftreg.model import SERF_HEALTH, Node, ServiceInstance, Status, worst_status
from raftreg.runtime.clock import ManualClock
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.catalog.service_definition import ServiceDefinition, service_definition
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.registration.addresses import InstanceAddresses
from raftreg_agent.registration.ledger import SyncLedger
from raftreg_agent.registration.state import LocalState, Source

NODE = Node(name="n1", id="6f3b0f0e-8f0c-4ad5-8a2e-0f4f5b1d8a01", address="10.0.0.1")


def ttl(check_id: str, service_id: str = "") -> CheckDefinition:
    """Return a TTL check."""
    return CheckDefinition(
        check_id=check_id, name=check_id, kind=CheckKind.TTL, ttl_s=10.0, service_id=service_id
    )


def service(service_id: str, *checks: CheckDefinition, port: int = 80) -> ServiceDefinition:
    """Return an instance with checks."""
    row = ServiceInstance(node="n1", id=service_id, name="web", port=port)
    return ServiceDefinition(row, checks)


class World:
    """State and ledger of an agent, and a registry that accepts its syncs."""

    def __init__(self) -> None:
        self.ledger = SyncLedger()
        self.local = LocalState(NODE, self.ledger)
        self.registry = State()
        self.clock = ManualClock()
        self.sent: list[NodeSync] = []

    def take(self, command: NodeSync) -> None:
        """Apply a command to the registry."""
        self.sent.append(command)
        applied = apply(self.registry, commands.decode(commands.encode(command)), 0)
        assert applied.result is True, applied.result

    def sync(self, *, rows_max: int = 4096) -> list[NodeSync]:
        """Sync until nothing has to be sent; return the commands."""
        before = len(self.sent)
        while (batch := self.ledger.next_batch(self.local, rows_max=rows_max)) is not None:
            self.take(batch.command)
            self.ledger.acknowledged(batch, self.clock.monotonic())
        return self.sent[before:]

    def registry_digest(self) -> str:
        """Return the digest of the registry's rows."""
        catalog = self.registry.catalog
        return node_digest(catalog.nodes["n1"], catalog.services_of("n1"), catalog.checks_of("n1"))

    def assert_equal(self) -> None:
        """Check that registry and agent have the same rows."""
        catalog = self.registry.catalog
        assert {row.id for row in catalog.services_of("n1")} == set(self.local.services)
        checks = {row.check_id: row.status for row in catalog.checks_of("n1")}
        checks.pop(SERF_HEALTH, None)
        assert checks == {
            check_id: check.machine.status for check_id, check in self.local.checks.items()
        }
        assert self.ledger.digest() == self.registry_digest()


def test_the_first_sync_says_everything_and_removes_the_rest() -> None:
    """Rows that others wrote for this host in the catalog are gone after the first full sync."""
    world = World()
    ghost = ServiceInstance(node="n1", id="ghost", name="ghost")
    world.take(NodeSync(node=NODE, services=(ghost,)))
    world.local.put_service(service("web", ttl("c", "web")), Source.API, 0.0)
    assert [command.full for command in world.sync()] == [True]
    world.assert_equal()


def test_an_identical_registration_sends_nothing() -> None:
    """Clients that register again and again cost no log entry."""
    world = World()
    for _ in range(2):
        world.local.put_service(service("web", ttl("c", "web")), Source.API, 0.0)
        world.sync()
    assert len(world.sent) == 1
    assert world.ledger.synced == world.ledger.revision


def outputs(sent: list[NodeSync]) -> list[str]:
    """Return the outputs of the checks in these commands."""
    return [check.output for command in sent for check in command.checks]


def see(world: World, output: str, status: Status = Status.CRITICAL) -> list[str]:
    """Apply the result of a probe; return the outputs that are sent early."""
    world.local.observe("c", CheckResult(status, output), world.clock.monotonic())
    return outputs(world.sync())


def test_the_first_output_and_a_new_reason_travel_at_once() -> None:
    """A check that fails from the start shows why; it may change its words once more."""
    world = World()
    world.local.put_service(service("web", ttl("c", "web")), Source.API, 0.0)
    assert outputs(world.sync()) == [""]
    assert see(world, "connection refused") == ["connection refused"]
    assert see(world, "connection refused") == []
    assert see(world, "503 Service Unavailable") == ["503 Service Unavailable"]
    assert see(world, "503 once more") == []
    assert see(world, "fine", Status.PASSING) == ["fine"]
    assert see(world, "fine, in 3 ms", Status.PASSING) == []


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize(("served", "inherits"), [("web", True), ("other", False)])
def test_a_sidecar_that_registers_itself_follows_its_instance(is_first, served, inherits) -> None:
    """Also if it is restored first. The sidecar of another service learns nothing by the id."""
    world = World()
    proxy = {"DestinationServiceName": served, "DestinationServiceID": "web-1"}
    proxy["Config"] = {"registered_by": "raftreg proxy"}
    sidecar = {"Name": "web-1-sidecar-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}

    def put(body: dict) -> None:
        world.local.put_service(service_definition(body, node="n1"), Source.API, 0.0)
        world.sync()

    if not is_first:
        put({"Name": "web", "ID": "web-1", "Tags": ["a"]})
    put(sidecar)
    for tags, meta in ((("a",), {}), (("b",), {"version": "2"}), ((), {})):
        put({"Name": "web", "ID": "web-1", "Tags": list(tags), "Meta": meta})
        row = world.registry.catalog.service("n1", "web-1-sidecar-proxy")
        assert (row.tags, row.meta) == ((tags, meta) if inherits else ((), {}))
    for tag in ("traefik.enable=true", "edge.http.routers.a.rule=Path(`/`)", "urlprefix-/a"):
        put({"Name": "web", "ID": "web-1", "Tags": [tag]})
        assert not world.registry.catalog.service("n1", "web-1-sidecar-proxy").tags


def test_the_output_for_a_new_target_is_not_held_back() -> None:
    world, check = World(), replace(ttl("c", "web"), notes=FOLLOWS_INSTANCE)
    addresses = InstanceAddresses(world.local, world.clock.monotonic)
    world.local.put_service(service("web", check), Source.API, 0.0)
    world.sync()
    for reason, sent in (("a", ["a"]), ("b", ["b"]), ("c", [])):
        addresses.aimed(check)
        assert see(world, reason) == sent
    proxy = {"DestinationServiceName": "web", "LocalServiceAddress": "127.0.0.9"}
    body = {"Name": "proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    world.local.put_service(service_definition(body, node="n1"), Source.API, 0.0)
    world.sync()
    target = addresses.aimed(check).tcp
    assert target.startswith("127.0.0.9:")
    assert see(world, target) == [target]


def test_outputs_that_always_differ_cost_little() -> None:
    """A failing check that tells the time: two outputs at once, then one in five minutes."""
    world = World()
    world.local.put_service(service("web", ttl("c", "web")), Source.API, 0.0)
    world.sync()
    sent = []
    for second in range(3600):
        world.clock.advance(1.0)
        sent += see(world, f"down for {second} s")
        if second % 30 == 0:
            world.ledger.touch_stale_outputs(world.local, world.clock.monotonic())
            sent += outputs(world.sync())
    assert 12 <= len(sent) <= 14
    assert world.ledger.digest() == world.registry_digest()


def test_the_reason_of_a_sidecar_is_not_held_back_by_those_of_its_start() -> None:
    world, check_id = World(), "raftreg-proxy:web"
    world.local.put_service(service("web", ttl(check_id, "web")), Source.API, 0.0)
    world.sync()
    for at, reason in enumerate(("no configuration", "no certificate", "port closed")):
        world.local.set_ttl_status(check_id, Status.CRITICAL, reason, 3.0 * at)
        assert outputs(world.sync()) == [reason]


def test_a_refused_check_is_not_sent_again_for_its_output() -> None:
    """It is left out until it changes here, whatever its probe sees."""
    world = World()
    world.local.put_service(service("web", ttl("c", "web")), Source.API, 0.0)
    batch = world.ledger.next_batch(world.local)
    assert batch is not None
    world.ledger.assume(world.local, (), ())
    while (batch := world.ledger.next_batch(world.local, rows_max=1)) is not None:
        world.ledger.refuse(batch, "no")
    assert see(world, "connection refused") == []


def test_a_result_that_overtakes_the_registration_is_not_lost() -> None:
    """The first probe may end while the registration is on its way."""
    world = World()
    world.sync()
    world.local.put_service(service("web", ttl("c", "web")), Source.API, 0.0)
    batch = world.ledger.next_batch(world.local)
    assert batch is not None
    world.local.observe("c", CheckResult(Status.CRITICAL, "connection refused"), 0.0)
    world.take(batch.command)
    world.ledger.acknowledged(batch, 0.0)
    assert outputs(world.sync()) == ["connection refused"]


def test_an_output_of_a_passing_check_is_sent_after_some_minutes() -> None:
    """The registry gets newest outputs late; what it has and what is believed stay equal."""
    world = World()
    world.local.put_service(service("web", ttl("c", "web")), Source.API, 0.0)
    world.sync()
    assert see(world, "up", Status.PASSING) == ["up"]
    assert see(world, "new words", Status.PASSING) == []
    world.clock.advance(299.0)
    assert not world.ledger.touch_stale_outputs(world.local, world.clock.monotonic())
    assert world.ledger.digest() == world.registry_digest()
    world.clock.advance(1.0)
    assert world.ledger.touch_stale_outputs(world.local, world.clock.monotonic())
    assert outputs(world.sync()) == ["new words"]


def test_a_definite_failure_sends_the_same_again() -> None:
    """Nothing is forgotten, and what changed meanwhile goes along."""
    world = World()
    world.sync()
    world.local.put_service(service("a"), Source.API, 0.0)
    batch = world.ledger.next_batch(world.local)
    assert batch is not None
    world.local.put_service(service("b"), Source.API, 0.0)
    world.ledger.failed(batch, definite=True)
    (command,) = world.sync()
    assert [row.id for row in command.services] == ["a", "b"]


def test_no_ghosts_after_an_unknown_outcome() -> None:
    """A registration that took effect unheard, and was taken back meanwhile, does not stay."""
    world = World()
    world.sync()
    world.local.put_service(service("a"), Source.API, 0.0)
    batch = world.ledger.next_batch(world.local)
    assert batch is not None
    world.take(batch.command)  # it arrived; the answer did not
    world.ledger.failed(batch, definite=False)
    world.local.remove_service("a")
    world.sync()
    world.assert_equal()


def test_a_host_too_large_for_one_sync_is_synced_in_parts() -> None:
    """Starting from ids alone, everything of ours is sent and everything else removed."""
    world = World()
    ghost = ServiceInstance(node="n1", id="ghost", name="ghost")
    world.take(NodeSync(node=NODE, services=(ghost,)))
    for number in range(10):
        world.local.put_service(
            service(f"s{number}", ttl(f"c{number}", f"s{number}")), Source.API, 0
        )
    world.ledger.assume(world.local, ["ghost"], [])
    assert len(world.sync(rows_max=3)) > 3
    world.assert_equal()


def test_a_refused_row_is_set_aside_until_it_changes() -> None:
    """The others go on; a new registration of the row is tried again."""
    world = World()
    world.sync()
    world.local.put_service(service("bad"), Source.API, 0.0)
    batch = world.ledger.next_batch(world.local)
    assert batch is not None
    world.ledger.refuse(batch, "no such thing")
    assert world.sync() == []
    assert world.ledger.synced == world.ledger.revision
    world.local.put_service(service("bad", port=81), Source.API, 0.0)
    assert world.ledger.refused == {}
    assert len(world.sync()) == 1


ids = st.sampled_from("abc")
actions = st.lists(
    st.one_of(
        st.tuples(st.just("put"), ids, st.integers(1, 3)),
        st.tuples(st.just("drop"), ids, st.just(0)),
        st.tuples(st.just("check"), ids, st.integers(0, 2)),
        st.tuples(st.just("uncheck"), ids, st.integers(0, 2)),
        st.tuples(st.just("observe"), ids, st.integers(0, 2)),
        st.tuples(st.just("deliver"), st.just(""), st.integers(1, 3)),
        st.tuples(st.just("lose"), st.just(""), st.integers(0, 1)),
        st.tuples(st.just("arrive-unheard"), st.just(""), st.just(0)),
        st.tuples(st.just("meddle"), ids, st.just(0)),
    ),
    max_size=40,
)


@given(actions)
def test_anti_entropy_always_ends_equal(steps: list[tuple[str, str, int]]) -> None:
    """Whatever is registered, lost, delivered unheard or meddled with: after the last full sync
    that a differing digest asks for, registry and agent hold the same.
    """
    world = World()
    for verb, key, number in steps:
        _act(world, verb, key, number)
    world.sync()
    if world.ledger.digest() != world.registry_digest():
        world.ledger.require_full()
        world.sync()
    world.assert_equal()


def _act(world: World, verb: str, key: str, number: int) -> None:
    match verb:
        case "put":
            world.local.put_service(service(key, port=number), Source.API, 0.0)
        case "drop":
            world.local.remove_service(key)
        case "check":
            owner = key if key in world.local.services else ""
            world.local.put_check(ttl(f"c{number}", owner), Source.API, 0.0)
        case "uncheck":
            world.local.remove_check(f"c{number}")
        case "observe":
            result = CheckResult(list(Status)[number], "seen")
            world.local.observe(f"c{number}", result, 0.0)
        case "meddle":
            row = ServiceInstance(node="n1", id=key, name="meddled", port=9)
            world.take(NodeSync(node=NODE, services=(row,)))
        case _:
            _send(world, verb, number)


def _send(world: World, verb: str, number: int) -> None:
    batch = world.ledger.next_batch(world.local, rows_max=max(1, number))
    if batch is None:
        return
    if verb == "lose":
        world.ledger.failed(batch, definite=bool(number))
        return
    world.take(batch.command)
    if verb == "deliver":
        world.ledger.acknowledged(batch, 0.0)
    else:
        world.ledger.failed(batch, definite=False)


def test_an_instance_too_large_for_one_sync_arrives_with_its_failure() -> None:
    world = World()
    world.sync()
    checks = [
        replace(ttl(f"c{n}", "web"), notes="x" * 60_000, status=Status.PASSING) for n in range(30)
    ]
    world.local.put_service(service("web", *checks, ttl("dead", "web")), Source.API, 0.0)
    sent = world.sync()
    assert worst_status(sent[0].checks) is Status.CRITICAL
    assert max(len(commands.encode(command)) for command in sent) < 1 << 20
    world.assert_equal()


def test_only_a_failure_is_reported_as_one() -> None:
    world = World()
    world.local.put_service(service("web", ttl("c", "web")), Source.API, 0.0)
    reported = []
    for status in (Status.CRITICAL, Status.PASSING, Status.CRITICAL):
        world.local.set_ttl_status("c", status, "", 0.0)
        batch = world.ledger.next_batch(world.local)
        reported.append(world.ledger.reports_failure(batch))
        world.ledger.acknowledged(batch, 0.0)
    assert reported == [False, False, True]


@pytest.mark.parametrize("seed", range(40))
def test_no_refusal_or_batch_limit_makes_an_instance_look_healthy(seed: int) -> None:
    world, rng = World(), Random(seed)
    world.sync()
    catalog, local = world.registry.catalog, world.local

    def wrongly_offered() -> set[str]:
        failing = {row.service_id for row in catalog.checks_of("n1") if row.status is critical}
        offered = {row.id for row in catalog.services_of("n1")} - failing
        return offered - {
            k for k in local.services if worst_status(local.checks_of(k)) is not critical
        }

    critical = Status.CRITICAL
    for _ in range(60):
        key, is_full = rng.choice("ab"), rng.random() < 0.6
        checks = [replace(ttl(key + n, key), notes="x" * rng.randrange(3)) for n in "123"]
        definition = service(key, *rng.sample(checks, rng.randrange(3)), port=rng.choice((1, 999)))
        if rng.random() < 0.5:
            local.put_service(definition, Source.API, 0.0, replace_checks=rng.random() < 0.5)
        elif rng.random() < 0.2:
            local.remove_service(key)
        for check_id in rng.sample(list(local.checks), len(local.checks) // 2):
            local.set_ttl_status(check_id, rng.choice(list(Status)), "x" * rng.randrange(3), 0.0)
        while batch := world.ledger.next_batch(local, rows_max=1):
            before = wrongly_offered()
            growth = DECLARATIONS[type(batch.command)].growth
            if is_full and max(growth(world.registry, batch.command)) > 0:
                world.ledger.refuse(batch, "full")
            else:
                world.take(batch.command)
                world.ledger.acknowledged(batch, 0.0)
            assert wrongly_offered() <= before
        assert not wrongly_offered()
        assert world.ledger.digest() == world.registry_digest()
    world.ledger.retry_denied()
    world.sync()
    world.assert_equal()
    assert not world.ledger.refused
