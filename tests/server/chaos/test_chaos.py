"""Chaos experiments by the HTTP API, with agents that renew leases and callers that report."""

import asyncio
import math

import pytest

from raftreg.config import ChaosHostSettings
from raftreg.core.commands import ConfigDelete
from raftreg.core.config.entries.chaos import (
    EXPERIMENT,
    CallerPoint,
    Experiment,
    Fault,
    FaultKind,
)
from raftreg.mesh.stats.report import ReportBuffer
from raftreg.mesh.stats.traffic import CodeClass, Key, Sums
from raftreg.mesh.types import Failure, Outcome
from raftreg.raft.api import Role
from raftreg.runtime.clock import ManualClock
from raftreg.server.chaos.leader import write_experiment
from tests.server.access_rig import token, turn_on
from tests.server.conftest import running

pytestmark = pytest.mark.usefixtures("virtual_time")

PATH = "/v1/mesh/chaos"
HOSTS = ("n1", "n2", "n3", "n4")
AGREED = {"Faults": ["maintenance"]}


class Stage:
    """The service `api` on four hosts that agree, with the caller `web`."""

    def __init__(self, server):
        self.server = server
        self.reports = ReportBuffer("agent", 0.0)
        self.agreed = dict.fromkeys(HOSTS, AGREED)
        self.calls, self.errors = 10, 0
        self.instances = []

    async def set_up(self):
        """Register the instances; the owner and the cluster agree."""
        for host in HOSTS:
            checks = [{"CheckID": "serfHealth", "Status": "passing"}]
            service = {"Service": "api", "ID": f"api-{host}"}
            await self.server.register(host, "api", Checks=checks, Service=service)
        await self.configure(Chaos={"Enabled": True})
        await self.server.json("PUT", f"{PATH}/cluster", json={"Enabled": True})

    async def configure(self, service="api", **block):
        """Write the settings of a service."""
        entry = {"Kind": "service-defaults", "Name": service, "Raftreg": block}
        await self.server.json("PUT", "/v1/config", json=entry)

    async def renew(self, *hosts):
        """Renew the leases of hosts; return their orders by host."""
        claims = [{"name": host, "chaos": self.agreed[host]} for host in hosts or HOSTS]
        body = await self.server.json("PUT", "/v1/internal/renew", json={"nodes": claims})
        found = {}
        for order in body.get("orders", ()):
            found.setdefault(order["Instance"].removeprefix("api-"), []).append(order)
        return found

    async def second(self, count=1, *, renews=True, reports=True):
        """Let seconds pass, in which agents renew, callers report and the leader decides."""
        orders = {}
        for _ in range(count):
            self.server.clock.advance(1.0)
            if renews:
                orders = await self.renew()
            if reports:
                await self.report()
            await self.tick()
        return orders

    async def report(self):
        """Report the calls of a second."""
        sums = Sums()
        for number in range(self.calls):
            failed = number < self.errors
            sums.add(Outcome(failure=Failure.RESET) if failed else Outcome(status=200), 0)
        self.reports.add(
            [(Key("web", "api", "", CodeClass.SUCCESSFUL), sums)], (), (), self.instances
        )
        data = self.reports.report(self.server.clock.monotonic(), ()).encode()
        await self.server.json("PUT", "/v1/internal/mesh/report", data=data)

    async def tick(self):
        """Let the leader decide."""
        if (term := self.server.term) is not None:
            await self.server.server.chaos.leader.tick(term)

    async def start(self, expected=200, **body):
        """Ask for an experiment; return its body, or the error."""
        wanted = {"Service": "api", "Fault": "maintenance", "For": "20s", **body}
        status, found, _ = await self.server.ask("PUT", PATH, json=wanted)
        assert status == expected, found
        return found

    async def read(self, number="1"):
        """Return the state and the reason of an experiment."""
        found = await self.server.json("GET", f"{PATH}/{number}")
        return found["State"], found["Reason"]

    async def running(self, **body):
        """Start an experiment and wait until its fault is ordered; return the orders."""
        await self.second(40)
        await self.start(**body)
        await self.tick()
        assert (await self.read())[0] == "running"
        return await self.renew()


@pytest.fixture
async def stage(monkeypatch):
    """A server whose settings let anybody start faults."""
    # The leader's own loop runs on real time, and would overlap with `Stage.tick`.
    monkeypatch.setattr("raftreg.server.chaos.leader.TICK_S", math.inf)
    settings = ChaosHostSettings(open=True)
    async with running(ManualClock(), chaos=settings, lease_ttl_s=3600) as server:
        found = Stage(server)
        await found.set_up()
        await found.second()
        yield found


async def test_a_fault_begins_after_the_measurement_and_ends_by_itself(stage):
    """Its host alone gets the order, for ten seconds at most; the report has all three phases."""
    await stage.start(Instance="api-n2")
    assert await stage.second(15) == {}
    assert await stage.read() == ("checking", "")
    orders = await stage.second(25)
    assert await stage.read() == ("running", "")
    (order,) = orders["n2"]
    assert list(orders) == ["n2"]
    assert order["Instance"] == "api-n2"
    assert 0 < order["ForMs"] <= 10_000
    await stage.second(21)
    assert await stage.renew() == {}
    assert await stage.read() == ("after", "")
    await stage.second(61)
    assert await stage.read() == ("done", "")
    report = await stage.server.json("GET", f"{PATH}/1")
    assert [len(report[phase]) > 1 for phase in ("Before", "During", "After")] == [True] * 3
    assert report["Callers"]["web"]["Errors"] == 0
    status, picture, _ = await stage.server.ask("GET", f"{PATH}/1/report.svg")
    assert (status, picture[:4]) == (200, "<svg")


async def test_an_order_never_lasts_longer_than_the_experiment(stage):
    """The last orders have the time that is left."""
    await stage.running()
    stage.server.clock.advance(17.0)
    (order,) = next(iter((await stage.renew()).values()))
    assert order["ForMs"] == 3000


async def test_one_instance_after_the_other_is_killed_once_each(stage):
    """An order that was sent is never repeated, also if its response was lost."""
    able = {"Faults": ["kill"]}
    stage.agreed = {host: able | {"Able": {f"api-{host}": ["kill"]}} for host in HOSTS}
    hit = [next(iter(await stage.running(Fault="kill", Repeat="5s", Instance="api-n1", For="60s")))]
    for _ in range(21):
        hit += await stage.second()
    assert hit == ["n1", "n2", "n3", "n4", "n1"]
    await stage.server.json("PUT", f"{PATH}/1/stop")
    for _ in range(6):
        assert await stage.second() == {}


async def test_a_kill_that_no_host_reports_did_not_hold(stage):
    """The program was just being started again, or the order got lost."""
    able = {host: {"Faults": ["kill"], "Able": {f"api-{host}": ["kill"]}} for host in HOSTS}
    stage.agreed = able
    await stage.running(Fault="kill", For="10s")
    await stage.second(11)
    assert await stage.read() == ("after", "not carried out")
    await stage.second(61)
    await stage.start(Fault="kill", For="40s")
    ((host, (order,)),) = (await stage.second(2)).items()
    stage.agreed = able | {host: able[host] | {"Killed": [order["Experiment"]]}}
    await stage.second()
    stage.agreed = able
    await stage.second(39)
    assert await stage.read("2") == ("after", "")


async def test_a_stop_is_not_overwritten_while_another_experiment_changes(stage):
    """The leader has seen both before it writes the first one."""
    chaos, fault = stage.server.server.chaos.leader, Fault(kind=FaultKind.MAINTENANCE)
    for number in "12":
        gone = Experiment(service=number, node="n1", instance="i", fault=fault, for_s=60.0)
        await stage.server.server.write(write_experiment(number, gone, 0))
    propose = chaos._propose

    async def slowly(command, term):
        chaos._propose = propose
        await stage.server.json("PUT", f"{PATH}/2/stop")
        return await propose(command, term)

    chaos._propose = slowly
    await stage.tick()
    assert (await stage.read())[0] == "refused"
    assert await stage.read("2") == ("done", "stopped")


async def test_an_instance_that_would_not_come_back_is_not_killed(stage):
    """Nor can one be paused whose parent process is unknown."""
    stage.agreed = {key: {"Faults": ["kill"], "Able": {"api-n1": ["pause"]}} for key in HOSTS}
    await stage.second()
    assert 'use "raftreg run --restart"' in await stage.start(409, Fault="kill", Instance="api-n1")
    error = await stage.start(409, Fault="kill", Instance="api-n2")
    assert 'api-n2 was not started by "raftreg run"' in error
    await stage.start(400, Fault="maintenance", Repeat="5s")


async def test_calls_to_another_service_fail_only_if_there_are_any(stage):
    """The order has the name of the other service."""
    able = {"Faults": ["reset"]}
    stage.agreed = {host: able | {"Able": {f"api-{host}": ["reset"]}} for host in HOSTS}
    await stage.second()
    await stage.start(400, Fault="reset")
    assert 'has not called "db"' in await stage.start(409, Fault="reset", Value="db")
    stage.reports.add([(Key("api", "db", "", CodeClass.SUCCESSFUL), Sums())], (), ())
    ((order,),) = (await stage.running(Fault="reset", Value="db")).values()
    assert (order["Fault"]["Kind"], order["Fault"]["Upstream"]) == ("reset", "db")


@pytest.mark.parametrize(
    "path", [f"{PATH}/1/stop", f"{PATH}/stop", f"{PATH}/stop?service=API", f"{PATH}/cluster"]
)
async def test_a_person_ends_a_fault_at_once(stage, path):
    """The next renewal has no order, even before the leader has looked at the experiment."""
    assert await stage.running()
    await stage.server.json("PUT", path, json={"Enabled": False})
    assert await stage.renew() == {}
    await stage.second()
    state, reason = await stage.read()
    assert state == "after"
    assert reason.startswith("stopped")


async def test_a_withdrawn_agreement_ends_a_fault(stage):
    """Of the owner, and of the host."""
    orders = await stage.running()
    await stage.configure(Chaos={"Enabled": False})
    assert await stage.renew() == {}
    await stage.configure(Chaos={"Enabled": True})
    (host,) = orders
    stage.agreed[host] = None
    await stage.second()
    assert "has not agreed" in (await stage.read())[1]


async def test_a_missed_objective_ends_a_fault_within_15_seconds(stage):
    """Callers get more errors than the default objective allows."""
    await stage.running(For="60s")
    stage.errors = 5
    await stage.second(15)
    assert await stage.read() == ("after", "objective missed")


async def test_a_fault_ends_when_nothing_is_measured(stage):
    """Callers that hang report nothing."""
    await stage.running(For="60s")
    await stage.second(11, reports=False)
    assert await stage.read() == ("after", "no measurements")


async def test_a_fault_ends_when_other_instances_fail(stage):
    """Two healthy ones must be left by default."""
    (host,) = await stage.running(For="60s")
    others = [each for each in HOSTS if each != host]
    for other in others[:2]:
        check = {"CheckID": "up", "Status": "critical", "ServiceID": f"api-{other}"}
        await stage.server.register(other, Check=check)
    await stage.second()
    assert await stage.read() == ("after", "too few instances")


async def test_a_fault_ends_when_its_instance_is_deregistered(stage):
    """The id may come back for another service, whose owner has not agreed."""
    (host,) = await stage.running(For="60s")
    service = {"Service": "shop", "ID": f"api-{host}"}
    await stage.server.register(host, "shop", Service=service)
    assert await stage.renew() == {}
    await stage.second()
    assert await stage.read() == ("after", "instance deregistered")


async def test_a_fault_that_nobody_carries_out_did_not_hold(stage):
    """The sidecar has died; one that starts again within seconds goes on."""
    able = {host: {"Faults": ["delay"], "Able": {f"api-{host}": ["delay"]}} for host in HOSTS}
    stage.agreed = able
    await stage.running(Fault="delay", Value="1s", For="60s")
    stage.agreed = {host: {"Faults": ["delay"]} for host in HOSTS}
    await stage.second(15)
    stage.agreed = able
    await stage.second(2)
    assert await stage.read() == ("running", "")
    stage.agreed = {host: {"Faults": ["delay"]} for host in HOSTS}
    await stage.second(22)
    assert await stage.read() == ("after", "not carried out")


async def test_an_instance_that_has_gone_is_not_hit(stage):
    """The instance is deregistered after the experiment was started."""
    await stage.start(Instance="api-n2")
    await stage.server.json(
        "PUT", "/v1/catalog/deregister", json={"Node": "n2", "ServiceID": "api-n2"}
    )
    await stage.second()
    assert await stage.read() == ("refused", '"api" has no instance "api-n2" on n2 any more')


async def test_a_host_that_is_away_is_told_from_one_that_does_not_agree(stage):
    """Nobody need look into its file."""
    check = {"CheckID": "serfHealth", "Status": "critical"}
    await stage.server.register("n1", Checks=[check])
    stage.server.clock.advance(11.0)
    await stage.renew("n2", "n3", "n4")
    assert "n1 is away" in await stage.start(403, Instance="api-n1")


async def test_a_new_leader_goes_on_with_a_measurement(stage):
    """Its first look may come before the hosts have told it that they agree."""
    await stage.start()
    stage.server.become(Role.FOLLOWER, Role.LEADER)
    await stage.second(renews=False)
    assert await stage.read() == ("checking", "")
    await stage.second(41)
    assert await stage.read() == ("running", "")


async def test_an_id_that_looks_like_a_place_can_be_chosen(stage):
    """The command line always sends NODE/ID."""
    await stage.server.register("n3", "api", Service={"Service": "api", "ID": "n1/api-n1"})
    found = await stage.start(Instance="n1/api-n1")
    assert (found["Node"], found["Instance"]) == ("n1", "api-n1")


async def test_orders_to_kill_differ_when_a_number_returns(stage):
    """Hosts remember kills, and ignore an order that they know."""
    able = {"Faults": ["kill"]}
    stage.agreed = {host: able | {"Able": {f"api-{host}": ["kill"]}} for host in HOSTS}
    ((first,),) = (await stage.running(Fault="kill")).values()
    await stage.server.server.write(ConfigDelete(kind=EXPERIMENT, name="1"))
    await stage.second()
    assert (await stage.start(Fault="kill"))["ID"] == "1"
    ((second,),) = (await stage.second(2)).values()
    assert first["Experiment"] != second["Experiment"]


async def test_a_new_leader_ends_the_experiments_of_the_old_one(stage):
    """It orders nothing, although the experiment is still running by its entry."""
    assert await stage.running()
    stage.server.become(Role.FOLLOWER, Role.LEADER)
    assert await stage.renew() == {}
    await stage.second()
    assert await stage.read() == ("after", "leader changed")


async def test_all_missing_agreements_are_named_at_once(stage):
    """Each with the way to give it."""
    await stage.configure()
    stage.agreed = dict.fromkeys(HOSTS)
    await stage.server.json("PUT", f"{PATH}/cluster", json={"Enabled": False})
    await stage.second()
    error = await stage.start(403, Instance="api-n1")
    assert 'the owner of "api" has not agreed: set Raftreg.Chaos.Enabled' in error
    assert "n1 has not agreed: set enabled = true in [chaos] of its agent's file" in error
    assert "the cluster has not agreed: `raftreg chaos on`" in error


async def test_an_agreement_may_be_for_some_faults_only(stage):
    """Of the owner, and of the host."""
    await stage.configure(Chaos={"Enabled": True, "Faults": ["pause"]})
    stage.agreed = {host: {"Faults": ["kill"]} for host in HOSTS}
    await stage.second()
    error = await stage.start(403)
    assert 'the owner of "api" has not agreed to maintenance' in error
    assert "has not agreed to maintenance: add it to faults in [chaos]" in error


async def test_parts_of_raftreg_are_never_hit(stage):
    """Neither its servers nor sidecars, whoever agrees."""
    proxy = {"Service": "api-proxy", "Kind": "connect-proxy"}
    proxy["Proxy"] = {"DestinationServiceName": "api"}
    await stage.server.register("n1", "api-proxy", Service=proxy)
    await stage.server.register("n1", "consul")
    for service in ("api-proxy", "consul", "Consul"):
        assert "no instance" in await stage.start(404, Service=service)


async def test_a_sidecar_stands_for_a_program_that_is_not_registered(stage):
    """As after `raftreg proxy --service shop --local-port 80 -- ./shop`."""
    proxy = {"DestinationServiceName": "shop", "LocalServicePort": 80}
    service = {"Service": "shop-sidecar-proxy", "Kind": "connect-proxy", "Proxy": proxy}
    for host in HOSTS:
        await stage.server.register(host, "shop-sidecar-proxy", Service=service)
    await stage.server.register("n1", "shop")
    await stage.configure("shop", Chaos={"Enabled": True})
    found = await stage.start(Service="shop", Instance="n2/shop-sidecar-proxy")
    assert found["Service"] == "shop"
    error = await stage.start(404, Service="shop", Instance="none")
    assert error.endswith("only: shop, shop-sidecar-proxy, shop-sidecar-proxy, shop-sidecar-proxy")


async def test_closed_gates_are_told(stage):
    """Each with its figures."""
    await stage.second(30)
    await stage.server.json("PUT", "/v1/kv/raftreg/alarms/disk-full", data="")
    stage.errors = 5
    await stage.configure(Chaos={"Enabled": True, "HealthyMin": 4})
    await stage.second(10)
    error = await stage.start(409)
    assert '4 healthy instances of "api"; 5 are needed to hit one (HealthyMin 4)' in error
    assert "an alarm is open: disk-full" in error
    assert '"api" misses its objective now' in error


async def test_without_enough_calls_nothing_is_shown(stage):
    """So nothing is hit."""
    await stage.start()
    await stage.second(121, reports=False)
    assert await stage.read() == ("refused", "no calls were seen for 30 s")
    stage.calls = 1
    for _ in range(12):
        await stage.second()
        await stage.second(4, reports=False)
    assert '"api" gets 0.2 calls a second; at least 1 is needed' in await stage.start(409)


async def test_a_fault_of_calls_needs_a_sidecar(stage):
    """The remedy is named."""
    stage.agreed = {host: {"Faults": ["delay"]} for host in HOSTS}
    await stage.second()
    error = await stage.start(409, Fault="delay", Value="1s", Instance="api-n1")
    assert 'api-n1 has no sidecar: "raftreg proxy" must run beside it' in error


async def test_of_two_starts_at_the_same_moment_one_wins(stage):
    """Both were allowed when they were planned."""
    wanted = {"Service": "api", "Fault": "maintenance"}
    asked = (stage.server.ask("PUT", PATH, json=wanted) for _ in range(2))
    assert sorted(status for status, _, _ in await asyncio.gather(*asked)) == [200, 409]
    assert len(await stage.server.json("GET", PATH)) == 1


async def test_without_a_name_an_instance_is_chosen_that_can_be_hit(stage):
    """The others have no sidecar."""
    stage.agreed = {host: {"Faults": ["delay"]} for host in HOSTS}
    stage.agreed["n3"]["Able"] = {"api-n3": ["delay"]}
    await stage.second()
    wanted = {"Service": "api", "Fault": "delay", "Value": "1s"}
    for _ in range(10):
        plan = await stage.server.json("PUT", f"{PATH}?dry-run", json=wanted)
        assert plan["Instance"] == "api-n3"


async def test_three_experiments_run_at_a_time(stage):
    """On any services."""
    fault = Fault(kind=FaultKind.MAINTENANCE)
    for number in "123":
        other = Experiment(service=number, node="n1", instance="i", fault=fault, for_s=60.0)
        await stage.server.server.write(write_experiment(number, other, 0))
    assert "3 experiments run already" in await stage.start(409)


async def test_only_one_experiment_hits_a_service(stage):
    """A second one is refused until the first one is done."""
    await stage.running()
    assert 'experiment 1 of "api" is not over' in await stage.start(409)


@pytest.mark.parametrize("commit_s", [1.0, 2.0])
async def test_a_start_that_reaches_the_leader_twice_succeeds(stage, monkeypatch, commit_s):
    """A follower asks again after 1.5 s, when the response or the commit is late."""
    replica = stage.server.replica
    ask, propose = replica.ask_leader, replica.propose

    async def slowly(command, **options):
        await asyncio.sleep(commit_s)
        return await propose(command, **options)

    async def twice(payload, **options):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(ask(payload, **options))
            await asyncio.sleep(1.5)
            return await ask(payload, **options)

    monkeypatch.setattr(replica, "propose", slowly)
    monkeypatch.setattr(replica, "ask_leader", twice)
    assert (await stage.start())["ID"] == "1"
    assert len(await stage.server.json("GET", PATH)) == 1


async def test_a_client_that_repeats_a_start_gets_its_experiment(stage):
    """An experiment that was stopped meanwhile does not begin again."""

    async def start(request_id):
        wanted = {"Service": "api", "Fault": "maintenance"}
        headers = {"X-Raftreg-Request-Id": request_id}
        found = await stage.server.json("PUT", PATH, json=wanted, headers=headers)
        return found["ID"], found["State"]

    assert await start("c/1/1") == await start("c/1/1") == ("1", "checking")
    await stage.server.json("PUT", f"{PATH}/stop")
    assert await start("c/1/1") == ("1", "done")
    assert await start("c/2/2") == ("2", "checking")


async def test_a_rollout_and_an_experiment_exclude_each_other(stage):
    """Whichever comes first."""
    await stage.configure(Chaos={"Enabled": True})
    entry = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
    entry["Raftreg"] = {"Chaos": {"Enabled": True}}
    await stage.server.json("PUT", "/v1/config", json=entry)
    start = {"New": "v2", "Filter": 'Service.Meta.version == "v2"'}
    await stage.server.json("PUT", "/v1/mesh/rollouts/api", json=start)
    assert 'a rollout of "api" is at 1 %' in await stage.start(409)
    await stage.server.json("PUT", "/v1/mesh/rollouts/api/undo")
    await stage.start()
    status, error, _ = await stage.server.ask("PUT", "/v1/mesh/rollouts/api", json=start)
    assert (status, "experiment 1" in error) == (409, True)


async def test_unknown_names_are_refused_with_the_known_ones(stage):
    """So that nobody hits the wrong instance."""
    error = await stage.start(404, Instance="api-9")
    assert '"api" has no instance "api-9", only: api-n1, api-n2' in error
    await stage.start(404, Service="other")
    await stage.start(400, For="11m")
    await stage.start(400, Fault="fire")


async def test_outside_the_hours_nothing_begins(stage):
    """The manual clock is at the beginning of 1970, a Thursday night."""
    agreement = {"Enabled": True, "Hours": "Mon-Fri 09:00-15:00", "TimeZone": "Europe/Berlin"}
    await stage.server.json("PUT", f"{PATH}/cluster", json=agreement)
    error = await stage.start(409)
    assert "outside the hours for experiments (Mon-Fri 09:00-15:00 Europe/Berlin)" in error


async def test_without_access_control_the_settings_must_accept_the_risk(timed):
    """Otherwise anybody could start faults."""
    body = {"Service": "api", "Fault": "maintenance"}
    for path, wanted in ((PATH, body), (f"{PATH}/cluster", {"Enabled": True})):
        status, error, _ = await timed.ask("PUT", path, json=wanted)
        assert (status, "open = true" in error) == (403, True)
    await timed.json("PUT", f"{PATH}/cluster", json={"Enabled": False})


async def test_experiments_are_shown_to_readers_of_the_service_and_any_token_stops_them(timed):
    """A caller without a token may not."""
    wanted = Experiment(
        service="api",
        node="n1",
        instance="api-1",
        fault=Fault(kind=FaultKind.MAINTENANCE),
        for_s=60.0,
        callers={"web": CallerPoint(9, 1), "secret": CallerPoint(9, 1)},
    )
    await timed.server.write(write_experiment("1", wanted, 0))
    await turn_on(timed)
    rules = 'service "api" { policy = "read" } service "web" { policy = "read" }'
    reader = await token(timed, rules, "reader")
    other = await token(timed, 'key "a" { policy = "read" }', "other")
    for path in (f"{PATH}/1", f"{PATH}/1/report.svg"):
        for secret, expected in ((reader, 200), (other, 404)):
            status, _, _ = await timed.ask("GET", path, headers={"X-Consul-Token": secret})
            assert status == expected, path
    for secret, count in ((reader, 1), (other, 0)):
        rows = await timed.json("GET", PATH, headers={"X-Consul-Token": secret})
        assert len(rows) == count
        assert all(list(row["Callers"]) == ["web"] for row in rows)
    for path in (f"{PATH}/1/stop", f"{PATH}/stop"):
        assert (await timed.ask("PUT", path))[0] == 403
    found = await timed.json("PUT", f"{PATH}/1/stop", headers={"X-Consul-Token": other})
    assert found == {"ID": "1", "State": "done"}
    await timed.server.write(write_experiment("2", wanted, 0))
    rows = await timed.json("PUT", f"{PATH}/stop", headers={"X-Consul-Token": other})
    assert rows == [{"ID": "2", "State": "done"}]
    found = await timed.json("GET", f"{PATH}/2", headers={"X-Consul-Token": reader})
    assert found["State"] == "done"
    assert found["Reason"] == "stopped by <hidden>"
    assert list(found["Callers"]) == ["web"]


async def test_a_schedule_kills_once_a_minute_at_most(stage):
    """The seed decides, and a new leader in the same minute creates no second experiment."""
    stage.agreed = {host: {"Faults": ["kill"], "Able": {f"api-{host}": ["kill"]}} for host in HOSTS}
    often = {"MeanBetweenKills": "10m", "LeastBetweenKills": "10m"}
    await stage.configure(Chaos={"Enabled": True, "Schedule": often})
    await stage.second(61)
    (found,) = await stage.server.json("GET", PATH)
    assert (found["Author"], found["Fault"]) == ("schedule", "kill")
    stage.server.server.chaos.leader._minute = 0
    await stage.second()
    assert len(await stage.server.json("GET", PATH)) == 1
    assert (await stage.server.json("GET", f"{PATH}/cluster"))["Seed"]


async def test_all_experiments_end_by_one_request_with_an_id(timed):
    """Clients repeat a request under its id, which must not hide the second experiment."""
    for number in ("1", "2"):
        wanted = Experiment(
            service=f"api-{number}",
            node="n1",
            instance="api",
            fault=Fault(kind=FaultKind.MAINTENANCE),
            for_s=60.0,
        )
        await timed.server.write(write_experiment(number, wanted, 0))
    headers = {"X-Raftreg-Request-Id": "client/1/1"}
    await timed.json("PUT", f"{PATH}/stop", headers=headers)
    rows = await timed.json("GET", PATH)
    assert [row["State"] for row in rows] == ["done", "done"]


async def test_a_permission_for_another_spelling_hits_nothing(stage):
    """Reads find services in any letter case; permissions are for one name."""
    await stage.start(404, Service="API")


async def test_choosing_an_instance_counts_the_healthy_ones_once(stage, monkeypatch):
    """Counting them for each instance takes seconds for a large service."""
    counted = []
    monkeypatch.setattr(
        "raftreg.server.chaos.observations.spare", lambda *asked: counted.append(asked) or 0
    )
    await stage.start()
    assert len(counted) == 1
