"""A problem names the changes just before it, and no harmless or unrelated one."""

import re
import shlex

import msgspec
import pytest
from structlog.testing import capture_logs

from raftreg.core.access.commands import AclTokenSet
from raftreg.core.access.host_tokens import granted_token
from raftreg.problems import Problem
from raftreg.problems.json import ProblemListJson
from raftreg.runtime.clock import ManualClock
from raftreg.server.cluster import wiring
from raftreg.server.problems import evidence
from raftreg_cli.status import report
from raftreg_cli.status.observation import Observation
from tests.cli.mesh_shell import MeshShell
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.server.conftest import running
from tests.server.history.rig import blocked

READS = (("service", "api"), ("service", "web"))
FAILING = Problem("calls_failing", "Calls fail.", "", subject="service api", reads=READS)
SILENT = Problem(
    "sidecar_silent", "Silent.", "", subject="service api", reads=(("node", "n1"),), settles=True
)
TIMEOUT = {"Protocol": "http", "Raftreg": {"Timeouts": {"Request": "5ms"}}}


class _Rig(MeshShell):
    """A cluster in which web calls api. `found` stands for the results of further rules."""

    found = ()

    async def calls(self, name):
        upstreams = [{"DestinationName": name, "LocalBindPort": 1}]
        proxy = {"DestinationServiceName": "web", "Upstreams": upstreams}
        await self.register("web-sidecar-proxy", "n9", Kind="connect-proxy", Proxy=proxy)

    def wait(self, seconds=200):
        self.api.clock.advance(seconds)

    async def rows(self, *found, **options):
        self.found = found or self.found
        return (await self.api.json("GET", "/v1/problems", **options))["Problems"]

    async def changes(self, *found, **options):
        return [it for row in await self.rows(*found, **options) for it in row["Changes"]]

    async def texts(self, *found, **options):
        return [it["Text"].split(", rev")[0] for it in await self.changes(*found, **options)]

    async def lasting(self):
        """Return the rows after the time that a restart may take."""
        await self.rows()
        self.wait(25)
        return await self.rows()

    async def undo(self, change):
        await self.ok(*shlex.split(re.search("`raftreg (.*)`", change["Undo"])[1]))

    async def as_admin(self):
        await turn_on(self.api)
        self.api.http.headers.update(by(MANAGEMENT)["headers"])
        self.env["CONSUL_HTTP_TOKEN"] = MANAGEMENT


@pytest.fixture
async def rig(tmp_path, monkeypatch):
    monkeypatch.setattr(evidence, "WAIT_S", 60)
    monkeypatch.setattr("raftreg.server.history.recorder.QUERY_S", 60)
    monkeypatch.setattr("raftreg.server.history.recorder._STUCK_S", 1e9)
    monkeypatch.setattr("raftreg.server.problems.keeper.period_s", lambda _: 1e9)
    with capture_logs():
        async with running(ManualClock(), tmp_path / "history", lease_ttl_s=36_000) as api:
            found = _Rig(api, tmp_path)
            monkeypatch.setattr(wiring, "server_problems", lambda *_: found.found)
            await api.json("GET", "/v1/connect/ca/roots")
            await found.write("service-defaults", "api", Protocol="http")
            await found.register("api", Meta={"version": "v1"})
            await found.calls("api")
            found.wait()
            yield found


async def test_a_timeout_is_shown_with_value_author_and_a_way_back_that_works(rig):
    await rig.as_admin()
    await rig.write("service-defaults", "api", **TIMEOUT)
    rig.wait(30)
    (change,) = await rig.changes(FAILING)
    assert change["Values"] == ['+ Raftreg.Timeouts.Request "5ms"']
    assert "from 127.0.0.1" in change["By"]
    rig.wait(25)
    listing = msgspec.convert(await rig.api.json("GET", "/v1/problems"), ProblemListJson)
    seen = Observation(asked="s1", is_server=True, leader_address="s1", listing=listing)
    for text in ("\n".join(report.lines(seen)), (await rig.run("why", "api")).out):
        assert re.search('Before it, at .*\n.*"5ms"\n.*To go back', text)
    assert report.shape(seen)["list"][0]["changes"][0]["undo"] == change["Undo"]
    await rig.undo(change)
    assert "Raftreg" not in rig.body("service-defaults", "api")


@pytest.mark.parametrize("existed", [False, True])
async def test_a_way_back_never_undoes_a_later_change(rig, existed):
    if existed:
        await rig.ok("intention", "create", "cart", "api")
        rig.wait()
    await rig.ok("intention", "create", "--deny", "web", "api")
    (change,) = await rig.changes()
    await rig.ok("intention", "create", "--deny", "report", "api")
    with pytest.raises(AssertionError, match="read it again"):
        await rig.undo(change)
    assert "report" in str(rig.body("service-intentions", "api"))
    (change,) = await rig.changes()
    assert "`raftreg config history service-intentions api`" in change["Undo"]


@pytest.mark.parametrize("stopped_s", [0, 5, 600])
@pytest.mark.parametrize("new_id", ["api", "api-2"])
async def test_an_instance_that_returns_outside_of_its_subset(rig, stopped_s, new_id):
    subsets = {"v1": {"Filter": "Service.Meta.version == v1"}}
    await rig.write("service-resolver", "api", DefaultSubset="v1", Subsets=subsets)
    rig.wait()
    check = {"Name": "c", "ServiceID": "api", "Status": "critical"}
    await rig.api.register("n1", Check=check, SkipNodeUpdate=True)
    await rig.rows()
    rig.wait(3)
    await rig.api.json("PUT", "/v1/catalog/deregister", json={"Node": "n1", "ServiceID": "api"})
    if stopped_s:
        await rig.rows()
        rig.wait(stopped_s)
        await rig.rows()
    await rig.register("api", ID=new_id, Meta={"version": "1.1"})
    (row,) = await rig.lasting()
    assert [each["Values"] for each in row["Changes"]] == [['meta.version "v1" -> "1.1"']]


async def test_the_deleted_protocol_of_an_upstream(rig):
    await rig.write("service-defaults", "redis", Protocol="tcp")
    rig.wait()
    await rig.ok("config", "delete", "service-defaults", "redis")
    problem = Problem("wrong", "Wrong.", "", subject="service web", about=("service redis",))
    (change,) = await rig.changes(problem)
    await rig.undo(change)
    assert rig.body("service-defaults", "redis")["Protocol"] == "tcp"


@pytest.mark.parametrize("has_changed", [False, True])
async def test_some_symptoms_are_listed_only_with_a_change(rig, has_changed):
    if has_changed:
        await rig.write("service-router", "api", Routes=[{"Destination": {"NumRetries": 1}}])
    rows = await rig.rows(msgspec.structs.replace(FAILING, needs_change=True))
    assert [len(each["Changes"]) for each in rows] == [1] * has_changed


async def test_a_router_to_a_deleted_service(rig):
    route = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"Service": "old"}}
    await rig.write("service-defaults", "old", Protocol="http")
    rig.wait()
    router = {"Kind": "service-router", "Name": "api", "Routes": [route]}
    await rig.api.json("PUT", "/v1/config", json=router)
    (row,) = await rig.lasting()
    (change,) = row["Changes"]
    assert "the service-router of api leads there" in row["Fact"]
    assert change["Undo"] == f"`raftreg config delete --cas={change['Index']} service-router api`"


async def test_the_deletion_of_a_target_is_shown_and_not_the_router_that_worked(rig):
    await rig.register("new")
    await rig.write("service-defaults", "new", Protocol="http")
    await rig.write("service-router", "api", Routes=[{"Destination": {"Service": "new"}}])
    await rig.api.json("PUT", "/v1/catalog/deregister", json={"Node": "n1", "ServiceID": "new"})
    await rig.lasting()
    assert await rig.texts() == ["deregistered new on n1"]


@pytest.mark.parametrize(
    ("host", "later_s", "count"), [("n1", 5, 1), ("n1", 1800, 1), ("n2", 5, 0)]
)
async def test_a_revoked_grant_shows_when_its_sidecar_fails(rig, host, later_s, count):
    await rig.as_admin()
    row = granted_token(host, "bob", ["api"], "9f0c1d0e-0000-4000-8000-000000000001", 1)
    row = type(row)(**{name: getattr(row, name) for name in row.__struct_fields__[:4]})
    await rig.api.server.write(AclTokenSet(token=row))
    await rig.api.json("DELETE", f"/v1/acl/token/{row.accessor}")
    rig.wait(later_s)
    found = [(each["Text"], each["Undo"]) for each in await rig.changes(SILENT)]
    undo = "`sudo raftreg grant create --user=bob api` on n1"
    assert found == [('deleted token "user bob on n1"', undo)] * count


async def test_the_removal_of_an_outside_service(rig):
    for name in ("db", "mail"):
        await rig.ok("external", "add", name, "tcp://127.0.0.1:1")
    await rig.calls("db")
    rig.wait()
    await rig.ok("external", "remove", "db")
    (row,) = [each for each in await rig.lasting() if each["Subject"] == "service db"]
    assert "agent" not in row["Fact"] + row["Remedy"]
    assert "deregistered db on external-db" in str(row["Changes"])
    assert "`raftreg external add db URL`" in [each["Undo"] for each in row["Changes"]]


async def test_the_deletion_of_the_entry_of_outside_services(rig):
    await rig.ok("external", "add", "db", "tcp://127.0.0.1:1")
    rig.wait()
    await rig.ok("config", "delete", "terminating-gateway", "external", "--yes")
    (row,) = [each for each in await rig.lasting() if each["Code"] == "check_not_run"]
    assert "external_checks" not in row["Fact"] + row["Remedy"]
    (change,) = row["Changes"]
    assert change["Text"].startswith("deleted terminating-gateway/external")
    await rig.undo(change)
    assert rig.body("terminating-gateway", "external")


async def test_the_deleted_policy_of_a_token(rig):
    await rig.as_admin()
    for name in ("other", "app"):
        await rig.ok("acl", "policy", "create", name, '--rules=key "a" { policy = "read" }')
    made = await rig.api.json("PUT", "/v1/acl/token", json={"Policies": [{"Name": "app"}]})
    rig.wait()
    for name in ("app", "other"):
        await rig.ok("acl", "policy", "delete", name)
    problem = Problem("denied", "Denied.", "", about=(f"token {made['AccessorID']}",))
    (change,) = await rig.changes(problem)
    assert (change["Text"], change["Values"]) == ('deleted policy "app"', ['- key "a" "read"'])


async def test_only_the_intention_of_the_caller(rig):
    await rig.ok("intention", "create", "--deny", "*", "*")
    await rig.ok("intention", "create", "web", "api")
    await rig.ok("intention", "create", "cart", "api")
    rig.wait()
    for caller in ("web", "cart"):
        await rig.api.json(
            "DELETE", f"/v1/connect/intentions/exact?source={caller}&destination=api"
        )
    (change,) = await rig.changes()
    assert change["Values"][0].startswith("- Sources[web]")


async def test_a_subset_without_instances(rig):
    for version in ("v1", "v2"):
        rig.wait()
        subsets = {"live": {"Filter": f"Service.Meta.version == {version}"}}
        entry = {"Kind": "service-resolver", "Name": "api", "DefaultSubset": "live"}
        await rig.api.json("PUT", "/v1/config", json=entry | {"Subsets": subsets})
    (change,) = await rig.changes()
    assert change["Values"] == [
        'Subsets.live.Filter "Service.Meta.version == v1" -> "Service.Meta.version == v2"'
    ]


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_changed_port(rig, restarts):
    if restarts:
        await rig.api.json("PUT", "/v1/catalog/deregister", json={"Node": "n1", "ServiceID": "api"})
    await rig.register("api", Port=8018, Meta={"version": "v1"})
    assert [each["Values"] for each in await rig.changes(FAILING)] == [["port 80 -> 8018"]]


async def test_the_protocol_of_all_proxies(rig):
    await rig.write("proxy-defaults", "global", Config={"protocol": "grpc"})
    assert [each["Values"] for each in await rig.changes(FAILING)] == [['+ Config.protocol "grpc"']]


async def test_maintenance_of_the_last_instance(rig):
    check = {"CheckID": "_node_maintenance", "Name": "m", "Notes": "kernel", "Status": "critical"}
    await rig.api.register("n1", Check=check, SkipNodeUpdate=True)
    await rig.lasting()
    assert await rig.texts() == ['n1: maintenance "kernel"']


@pytest.mark.parametrize(
    ("words", "text"), [(("put", "a", "SECRET2"), "changed"), (("delete", "a"), "deleted")]
)
async def test_a_key_is_shown_without_its_values(rig, words, text):
    await rig.ok("kv", "put", "a", "SECRET1")
    await rig.ok("kv", *words)
    (change,) = await rig.changes(Problem("fails", "Fails.", "", about=("key a",)))
    assert (change["Text"], "SECRET" in str(change)) == (f"{text} key a", False)
    await rig.undo(change)
    assert (await rig.ok("kv", "get", "a")).out.strip() == "SECRET1"


async def test_harmless_and_unrelated_changes_are_left_out(rig):
    await rig.write("service-defaults", "api", Protocol="http", Meta={"team": "a"})
    await rig.write("service-defaults", "web", **TIMEOUT)
    await rig.ok("intention", "create", "web", "api")
    await rig.ok("intention", "create", "--deny", "cart", "api")
    await rig.ok("external", "add", "db", "tcp://127.0.0.1:1")
    for node in ("n2", "n3"):
        await rig.register("api", node, Meta={"version": "v1"})
    await rig.api.json("PUT", "/v1/catalog/deregister", json={"Node": "n2"})
    assert (await rig.rows(FAILING))[0]["Changes"] == []


async def test_a_mere_restart_of_a_sidecar_is_no_change(rig):
    for config in ({"life": "a"}, {"life": "b", "steps_aside": True, "program": "run:1"}):
        proxy = {"DestinationServiceName": "api", "Config": config}
        await rig.register("api-sidecar-proxy", Kind="connect-proxy", Proxy=proxy)
    assert await rig.changes(FAILING) == []


async def test_changes_long_before_and_after_the_start_are_left_out(rig):
    await rig.write("service-defaults", "api", **TIMEOUT)
    rig.wait()
    assert await rig.changes(FAILING) == []
    await rig.write("service-defaults", "api", Protocol="grpc")
    assert await rig.changes() == []


async def test_an_entry_does_not_explain_a_program_that_has_died_since(rig):
    await rig.write("service-defaults", "api", **TIMEOUT)
    check = {"Name": "c", "ServiceID": "api", "Status": "critical"}
    await rig.api.register("n1", Check=check, SkipNodeUpdate=True)
    assert [each["Changes"] for each in await rig.lasting()] == [[], []]


async def test_the_repair_of_one_problem_is_not_shown_with_the_next(rig):
    await rig.write("service-defaults", "api", **TIMEOUT)
    await rig.undo(*await rig.changes(FAILING))
    rig.wait(5)
    assert await rig.changes(Problem("other", "Other.", "", subject="service api")) == []


async def test_rights_filter_changes_values_and_authors(rig):
    await rig.as_admin()
    await rig.register("api", Port=8018, Meta={"version": "v1"})
    await rig.ok("intention", "create", "--deny", "--replace", "*", "*")
    problem = Problem("fails", "Fails.", "", subject="service api", reads=READS[:1])
    await rig.rows(problem)
    service = 'service "api" { policy = "read" intentions = "deny" }'
    for name, rules, expected in (
        ("a", service, []),
        ("b", service + ' node "n1" { policy = "read" }', [(True, False)]),
        ("c", service + ' acl = "read"', [(False, True), (False, True)]),
    ):
        rows = await rig.rows(**by(await token(rig.api, rules, name)))
        (found,) = [each["Changes"] for each in rows if each["Code"] == "fails"]
        assert [(bool(each["Values"]), bool(each["By"])) for each in found] == expected


async def test_an_erasure_removes_the_former_values(rig):
    await rig.register("api", Meta={"version": "v2"})
    assert "v1" in str(await rig.changes(FAILING))
    await rig.api.json("DELETE", "/v1/history/catalog?service=api")
    assert "v1" not in str(await rig.changes())


async def test_the_list_does_not_wait_for_a_history_that_hangs(rig, monkeypatch):
    await rig.write("service-defaults", "api", **TIMEOUT)
    monkeypatch.setattr(evidence, "WAIT_S", 0)
    async with blocked(rig.api.server.history):
        assert [each["Changes"] for each in await rig.rows(FAILING)] == [[]]
    while not await rig.changes():
        assert len(await rig.rows()) == 1


async def test_a_new_leader_keeps_the_changes_without_its_history(rig, monkeypatch):
    await rig.write("service-defaults", "api", **TIMEOUT)
    before, keeper = await rig.changes(FAILING), rig.api.server.problems
    keeper._keep(await keeper.listing(fresh=False))
    monkeypatch.setattr(rig.api.server.history, "is_on", False)
    keeper._evidence.inherit(())
    keeper._term_changed()
    assert await rig.changes() == before != []
