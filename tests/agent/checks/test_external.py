"""Checks of hosts without an agent: whose turn they are, and what is written of them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from raftreg.config import ExternalCheckSettings
from raftreg.core.apply import apply
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import (
    CatalogVerb,
    CheckOp,
    Command,
    ConfigDelete,
    ConfigSet,
    Deregister,
    Register,
    Txn,
)
from raftreg.core.results import Refused, TxnResult
from raftreg.core.state import State
from raftreg.core.view.delta import CatalogDelta
from raftreg.errors import NotProposed, StoreFull
from raftreg.mesh.outside import is_listed_instance
from raftreg.model import Check, ConfigEntry, Node, ServiceInstance, Status
from raftreg.runtime.clock import ManualClock
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.catalog.external_checks import HOST_CHECK, external_definition, host_definition
from raftreg_agent.checks.external import ExternalChecks, owner_of
from raftreg_agent.checks.machine import CheckResult
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

Listener = Callable[[tuple[Topic, ...], tuple[CatalogDelta, ...], int], None]
PASSING = CheckResult(Status.PASSING, "well")
FAILING = CheckResult(Status.CRITICAL, "no answer")


class World:
    """A registry, and the servers that run checks for it."""

    def __init__(self) -> None:
        self.state = State()
        self.clock = ManualClock()
        self.alive: set[str] = set()
        self.listeners: list[Listener] = []
        self.answers: dict[str, CheckResult] = {}
        self.probed: list[tuple[str, str]] = []
        self.written: list[Command] = []
        self.fails = False
        self.probes_all = True
        self.serving: list[ExternalChecks] = []

    def run(self, command: Command) -> Any:
        """Apply a command and notify all servers."""
        applied = apply(self.state, command, 0)
        assert not isinstance(applied.result, Refused), applied.result
        for listener in self.listeners:
            listener(applied.topics, applied.deltas, self.state.index)
        return applied.result

    def host(self, name: str, *checks: Check, **meta: str) -> None:
        """Register a host without an agent, with a service."""
        node = Node(name=name, address="10.0.0.9", meta={"external-node": "true"} | meta)
        service = ServiceInstance(node=name, id="web", name="web", port=80)
        self.run(Register(node=node, service=service, checks=checks))

    def status(self, node: str, check_id: str = "c") -> Status | None:
        """Return the status of a check in the catalog."""
        row = self.state.catalog.check(node, check_id)
        return None if row is None else row.status


class Seat:
    """The registry as one server sees it (`ExternalRegistry`), and its runner."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.connected = True
        world.alive.add(name)

    def me(self) -> str:
        """Return the name of this server."""
        return self.name

    def members(self) -> frozenset[str]:
        """Return the live servers."""
        return frozenset(self.world.alive) if self.connected else frozenset()

    def catalog(self) -> Catalog:
        """Return the catalog."""
        return self.world.state.catalog

    def probes(self, node: str, service_id: str) -> bool:
        """Return whether the checks of an instance run."""
        entries = self.world.state.config
        return self.world.probes_all or is_listed_instance(entries, node, service_id)

    def critical_s(self, node: str, check_id: str) -> float:
        """Return that no start is stored."""
        return 0.0

    def on_change(self, changed: Listener) -> None:
        """Add a callback."""
        self.world.listeners.append(changed)

    async def write(self, command: Command) -> bool:
        """Apply a command at once."""
        if self.world.fails:
            raise NotProposed("no leader")
        self.world.written.append(command)
        result = self.world.run(command)
        return result.ok if isinstance(result, TxnResult) else bool(result)

    async def run(self, check: CheckDefinition) -> CheckResult:
        """Return the result that the test has set."""
        node = check.check_id.partition("\0")[0]
        self.world.probed.append((self.name, check.check_id))
        return self.world.answers.get(node, PASSING)


@asynccontextmanager
async def serving(
    world: World, *names: str, **settings: Any
) -> AsyncIterator[dict[str, tuple[Seat, ExternalChecks]]]:
    """Run servers during the block."""
    made: dict[str, tuple[Seat, ExternalChecks]] = {}
    for name in names:
        seat = Seat(world, name)
        made[name] = (
            seat,
            ExternalChecks(
                seat,
                {CheckKind.HTTP: seat, CheckKind.TCP: seat, CheckKind.SCRIPT: seat},
                ExternalCheckSettings(enabled=True, **settings),
                world.clock,
                Random(1),
                forget_after_s=3600.0,
            ),
        )
    world.serving = [checks for _, checks in made.values()]
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(checks.run(group)) for checks in world.serving]
        await asyncio.sleep(0)  # they begin
        try:
            yield made
        finally:
            for task in tasks:
                task.cancel()


def _check(node: str, check_id: str = "c", **definition: Any) -> Check:
    given = {"HTTP": "http://10.0.0.9/", "Interval": "10s"} | definition
    return Check(node=node, check_id=check_id, name="c", service_id="web", definition=given)


async def _ticking(world: World, condition: Callable[[], object]) -> None:
    """Advance the clock in small steps until a condition holds."""
    while not condition():
        await asyncio.sleep(0)
        world.clock.advance(0.5)
        for checks in world.serving:
            checks.look()


@given(st.integers(2, 6), st.integers(0, 5))
def test_a_death_moves_the_checks_of_the_dead_alone(count: int, dies: int) -> None:
    """Every check has one owner, shares are about equal, and the others keep what they have."""
    members = [f"s{number}" for number in range(count)]
    dead = members[dies % count]
    keys = [f"n{number}\0c" for number in range(600)]
    before = {key: owner_of(key, members) for key in keys}
    after = {key: owner_of(key, set(members) - {dead}) for key in keys}
    assert {key for key in keys if before[key] != after[key]} == {
        key for key in keys if before[key] == dead
    }
    shares = [list(before.values()).count(member) for member in members]
    assert min(shares) > 600 / count / 2


async def test_every_check_is_probed_by_one_server_and_taken_over_when_it_dies() -> None:
    """Also when the dead one comes back; nothing is probed by two that see the same members."""
    world = World()
    for number in range(30):
        world.host(f"n{number}", _check(f"n{number}"))
    async with serving(world, "s1", "s2", "s3") as servers:

        def counts() -> list[int]:
            return [checks.count for _, checks in servers.values()]

        await eventually(lambda: sum(counts()) == 30)
        shares = counts()
        assert all(shares)
        world.alive.discard("s1")
        await eventually(lambda: servers["s1"][1].count == 0 and sum(counts()) == 30)
        assert counts()[1] >= shares[1]
        assert counts()[2] >= shares[2]
        world.alive.add("s1")
        await eventually(lambda: counts() == shares)


async def test_only_edges_are_written_on_the_row_that_was_judged() -> None:
    """The first success makes the check passing; further ones write nothing; a failure does."""
    world = World()
    world.host("n1", _check("n1"))
    async with serving(world, "s1"):
        await _ticking(world, lambda: world.status("n1") is Status.PASSING)
        written = len(world.written)
        probes = len(world.probed)
        await _ticking(world, lambda: len(world.probed) >= probes + 3)
        assert len(world.written) == written
        world.answers["n1"] = FAILING
        await _ticking(world, lambda: world.status("n1") is Status.CRITICAL)
    (row,) = [check for check in world.state.catalog.all_checks() if check.check_id == "c"]
    assert row.output == "no answer"
    assert row.service_name == "web"
    for command in world.written:
        assert isinstance(command, Txn)
        (op,) = command.operations
        assert isinstance(op, CheckOp)
        assert (op.verb, op.index > 0) == (CatalogVerb.CAS, True)


async def test_a_check_that_fails_from_the_start_shows_why() -> None:
    """Its status does not change, but its first output is written, once."""
    world = World()
    world.answers["n1"] = FAILING
    world.host("n1", _check("n1"))
    async with serving(world, "s1"):
        await _ticking(world, lambda: len(world.written) > 0)
        await _ticking(world, lambda: len(world.probed) >= 5)
    (row,) = [check for check in world.state.catalog.all_checks() if check.check_id == "c"]
    assert (row.status, row.output, len(world.written)) == (Status.CRITICAL, "no answer", 1)


async def test_who_takes_over_begins_with_what_the_registry_shows() -> None:
    """A healthy instance does not become critical because its server died."""
    world = World()
    world.host("n1", _check("n1", SuccessBeforePassing=2, FailuresBeforeCritical=3))
    async with serving(world, "s1"):
        await _ticking(world, lambda: world.status("n1") is Status.PASSING)
    world.written.clear()
    async with serving(world, "s1"):
        await _ticking(world, lambda: len(world.probed) >= 6)
    assert world.written == []


async def test_thresholds_are_those_of_the_definition() -> None:
    """Two failures of three are no news, the third is."""
    world = World()
    world.host("n1", _check("n1", FailuresBeforeCritical=3))
    async with serving(world, "s1"):
        await _ticking(world, lambda: world.status("n1") is Status.PASSING)
        world.answers["n1"] = FAILING
        probes = len(world.probed)
        await _ticking(world, lambda: world.status("n1") is Status.CRITICAL)
        assert len(world.probed) >= probes + 3


async def test_what_could_not_be_written_is_told_after_the_next_probe() -> None:
    """No edge is lost while there is no leader, and nothing piles up."""
    world = World()
    world.host("n1", _check("n1"))
    world.fails = True
    async with serving(world, "s1"):
        await _ticking(world, lambda: len(world.probed) >= 3)
        assert world.status("n1") is Status.CRITICAL
        world.fails = False
        await _ticking(world, lambda: world.status("n1") is Status.PASSING)


async def test_a_server_that_is_cut_off_probes_no_more() -> None:
    """Nothing runs without a leader; with one again it goes on."""
    world = World()
    world.host("n1", _check("n1"))
    async with serving(world, "s1") as servers:
        seat, checks = servers["s1"]
        await eventually(lambda: checks.count == 1)
        seat.connected = False
        await eventually(lambda: checks.count == 0)
        seat.connected = True
        await eventually(lambda: checks.count == 1)


async def test_hosts_and_checks_come_and_go() -> None:
    """Deregistered, turned into a host with an agent, restored: what runs follows."""
    world = World()
    async with serving(world, "s1") as servers:
        _, checks = servers["s1"]
        world.host("n1", _check("n1"))
        await eventually(lambda: checks.count == 1)
        world.host("n1", _check("n1", "d"))
        await eventually(lambda: checks.count == 2)
        world.run(Deregister(node="n1", check_id="c"))
        await eventually(lambda: checks.count == 1)
        world.run(Register(node=Node(name="n1", address="10.0.0.9")))
        await eventually(lambda: checks.count == 0)
        world.host("n1")
        world.host("n2", _check("n2"))
        await eventually(lambda: checks.count == 2)
        world.state = State()
        for listener in world.listeners:
            listener((ALL,), (), 1)
        await eventually(lambda: checks.count == 0)


async def test_a_service_that_stays_critical_goes_and_a_host_too() -> None:
    """After the time that the definition says, if it still is critical then."""
    world = World()
    check = _check("n1", DeregisterCriticalServiceAfter="2m")
    world.host("n1", check, **{"external-probe": "true", "external-probe-port": "22"})
    world.answers["n1"] = FAILING
    async with serving(world, "s1"):
        await _ticking(world, lambda: world.status("n1", HOST_CHECK) is Status.CRITICAL)
        began_s = world.clock.monotonic()
        await _ticking(world, lambda: world.state.catalog.service("n1", "web") is None)
        assert 60 < world.clock.monotonic() - began_s < 240
        await _ticking(world, lambda: "n1" not in world.state.catalog.nodes)
        assert world.clock.monotonic() - began_s > 3_500


async def test_a_host_is_probed_when_it_asks_for_it() -> None:
    """Its own check appears with the first probe, under the monitor's name."""
    world = World()
    world.host("n1", **{"external-probe": "true", "external-probe-port": "22"})
    async with serving(world, "s1"):
        await _ticking(world, lambda: world.status("n1", HOST_CHECK) is Status.PASSING)
    row = world.state.catalog.check("n1", HOST_CHECK)
    assert row is not None
    assert (row.name, row.service_id) == ("External Node Status", "")


async def test_the_number_of_checks_is_bounded() -> None:
    """Further checks do not run, which is logged once; they run when others are gone."""
    world = World()
    for number in range(5):
        world.host(f"n{number}", _check(f"n{number}"))
    async with serving(world, "s1", checks_max=3) as servers:
        _, checks = servers["s1"]
        await eventually(lambda: checks.count == 3)
        world.run(Deregister(node="n0"))
        world.host("n9", _check("n9"))
        await eventually(lambda: checks.count == 3)
        assert "n0" not in {key.partition("\0")[0] for _, key in world.probed[-3:]}


@pytest.mark.parametrize(
    ("definition", "kind"),
    [
        ({"HTTP": "http://x/", "Interval": "5s"}, CheckKind.HTTP),
        ({"http": "http://x/", "IntervalDuration": "5s", "TimeoutDuration": "1s"}, CheckKind.HTTP),
        ({"TCP": "x:1", "Interval": "0s", "HTTP": "", "GRPC": ""}, CheckKind.TCP),
        ({"TCP": "x:1", "Interval": 5_000_000_000}, CheckKind.TCP),
        ({"UDP": "x:1"}, CheckKind.UDP),
        ({"GRPC": "x:1/s", "Interval": "5s"}, CheckKind.GRPC),
        ({"TTL": "30s"}, CheckKind.TTL),
        ({}, None),
        ({"Interval": "5s"}, None),
        ({"ScriptArgs": ["true"], "Interval": "5s"}, None),
        ({"AliasService": "web"}, None),
        ({"HTTP": 5}, None),
        ({"HTTP": "http://x/", "Interval": "soon"}, None),
        ({"HTTP": "http://x/", "TCP": "x:1"}, CheckKind.HTTP),
    ],
)
def test_what_a_definition_makes_run(definition: dict[str, Any], kind: CheckKind | None) -> None:
    """Both spellings of the monitor; what can't be understood, or must not run, runs nothing."""
    found = external_definition(Check(node="n", check_id="c", name="c", definition=definition))
    assert (None if found is None else found.kind) == kind
    if found is not None and kind is not CheckKind.TTL:
        assert found.interval_s in (5.0, 30.0)


@pytest.mark.parametrize(
    ("meta", "checks", "address"),
    [
        ({}, [], None),
        ({"external-probe": "true"}, [], None),
        ({"external-probe": "true"}, [{"TCP": "other:8080", "Interval": "5s"}], "10.0.0.9:8080"),
        ({"external-probe": "true"}, [{"HTTP": "https://x/", "Interval": "5s"}], "10.0.0.9:443"),
        ({"external-probe": "true", "external-probe-port": "22"}, [], "10.0.0.9:22"),
        ({"external-probe": "true", "external-probe-port": "x"}, [{"TCP": "o:80"}], None),
        ({"external-probe": "true", "external-probe-port": "70000"}, [], None),
    ],
)
def test_where_a_host_is_probed(
    meta: dict[str, str], checks: list[dict[str, str]], address: str | None
) -> None:
    """The port of its metadata, else that of its first check; nothing where there is none."""
    world = World()
    rows = [
        Check(node="n1", check_id=f"c{number}", name="c", definition=definition)
        for number, definition in enumerate(checks)
    ]
    world.host("n1", *rows, **meta)
    found = host_definition(world.state.catalog.nodes["n1"], world.state.catalog)
    assert (None if found is None else found.tcp) == address


async def test_a_failure_is_stored_and_logged_without_room_for_its_output() -> None:
    world = World()
    world.host("n1", _check("n1"))
    async with serving(world, "s1") as servers:
        await _ticking(world, lambda: world.status("n1") is Status.PASSING)
        seat, probes = servers["s1"][0], len(world.probed)

        async def write(command: Txn) -> bool:
            if command.operations[0].check.output:
                raise StoreFull("the store is full")
            return await Seat.write(seat, command)

        seat.write, world.answers["n1"] = write, FAILING
        with capture_logs() as lines:
            await _ticking(world, lambda: len(world.probed) > probes + 5)
    assert world.status("n1") is Status.CRITICAL
    assert (lines[0]["event"], lines[0]["reason"]) == ("external_check_changed", "no answer")


async def test_without_the_setting_only_listed_instances_are_probed() -> None:
    world = World()
    world.probes_all = False
    for node in ("external-web", "external-db"):
        world.host(node, _check(node), **{"external-probe": "true"})
    listed = {"Services": [{"Name": "web"}, {"Name": "db"}]}
    entry = ConfigEntry(kind="terminating-gateway", name="external", body=listed)
    async with serving(world, "s1") as servers:
        checks = servers["s1"][1]
        assert checks.count == 0
        world.run(ConfigSet(entry=entry))
        await eventually(lambda: checks.count)
        await _ticking(world, lambda: world.status("external-web") is Status.PASSING)
        assert set(world.probed) == {("s1", "external-web\0c")}
        world.run(ConfigDelete(kind=entry.kind, name=entry.name))
        await eventually(lambda: not checks.count)
