"""/v1/problems: rights, reports of hosts, and rules that fail."""

import pytest
from structlog.testing import capture_logs

from raftreg.core.access.host_tokens import accessors_of
from raftreg.http.reply import AGENT_HEADER
from raftreg.problems import Problem
from raftreg.server.cluster import wiring
from tests.server.access_rig import MANAGEMENT, by, token, turn_on

CATALOG = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
REPORT = {"code": "reload_refused", "fact": "/etc/private is invalid."}


async def fail(api, node, service, check_id="c"):
    check = {"CheckID": check_id, "Name": "c", "ServiceID": service, "Status": "critical"}
    await api.register(node, service, Check=check)


async def report(api, body):
    return (await api.ask("PUT", "/v1/internal/problems", json=body, headers={AGENT_HEADER: "n1"}))[
        0
    ]


async def codes(api):
    return [each["Code"] for each in (await api.json("GET", "/v1/problems"))["Problems"]]


@pytest.mark.parametrize(
    ("rules", "is_complete", "subjects", "has_details"),
    [
        ("", False, [], False),
        ('service "web" { policy = "read" }', False, [], False),
        ('agent "n1" { policy = "read" }', False, ["host n1"], True),
        (CATALOG, False, ["service web"], False),
        (CATALOG + ' operator = "read"', True, ["service web", "host n1"], False),
        (None, True, ["service web", "host n1"], True),
    ],
)
async def test_rights_filter_the_list(api, rules, is_complete, subjects, has_details):
    await fail(api, "n1", "web")
    await report(api, [REPORT])
    await turn_on(api)
    secret = MANAGEMENT if rules is None else await token(api, rules)
    found = await api.json("GET", "/v1/problems", **by(secret))
    assert found["Complete"] is is_complete
    assert {each["Subject"] for each in found["Problems"]} == set(subjects)
    assert ("/etc/private" in str(found)) is has_details


async def test_an_instance_in_maintenance_may_fail(api):
    await fail(api, "n1", "web")
    assert await codes(api) == ["check_critical"]
    await fail(api, "n1", "web", "_service_maintenance:web")
    assert await codes(api) == []


@pytest.mark.parametrize(
    "body", [{}, [REPORT] * 21, [REPORT | {"code": "a\n"}], [REPORT | {"fact": "x" * 601}]]
)
async def test_a_report_beyond_its_limits_is_refused(api, body):
    assert (await report(api, body), await codes(api)) == (400, [])


async def test_a_rule_that_raises_is_listed_and_logged_once(api, monkeypatch):
    await fail(api, "n1", "web")
    monkeypatch.setattr(wiring, "server_problems", lambda *_: 1 / 0)
    with capture_logs() as logs:
        assert await codes(api) == await codes(api) == ["rule_failed", "check_critical"]
    assert [line["event"] for line in logs].count("problem_rule_failed") == 1


async def test_a_silent_host_that_has_lost_its_token_is_named_with_that_cause(api):
    await api.register("n1", Check={"CheckID": "serfHealth", "Name": "c", "Status": "critical"})
    await turn_on(api)
    api.http.headers.update(by(MANAGEMENT)["headers"])
    for accessor in accessors_of("n1"):
        await api.json("PUT", "/v1/acl/token", json={"AccessorID": accessor})
    assert await codes(api) == ["host_silent"]
    await api.json("DELETE", f"/v1/acl/token/{accessors_of('n1')[0]}")
    assert await codes(api) == ["token_refused", "host_silent"]


async def test_a_sidecar_is_listed_only_while_its_instance_could_serve(api):
    async def subjects():
        return [each["Subject"] for each in (await api.json("GET", "/v1/problems"))["Problems"]]

    proxy = {"DestinationServiceName": "web", "DestinationServiceID": "web"}
    check = {"Name": "p", "ServiceID": "p", "Status": "critical"}
    await api.register("n1", "p", Service={"Kind": "connect-proxy", "Proxy": proxy}, Check=check)
    assert await subjects() == []
    await api.register("n1", "web")
    assert await subjects() == ["service p"]
    await fail(api, "n1", "web")
    assert await subjects() == ["service web"]


@pytest.mark.parametrize(("name", "count"), [("db", 1), ("shop", 0)])
async def test_an_owner_learns_of_its_outage_but_not_of_the_callers(api, monkeypatch, name, count):
    reads = (("service", "db"), ("service", "shop"))
    problem = Problem("calls_failing", "From shop.", "", subject="service db", reads=reads)
    monkeypatch.setattr(wiring, "server_problems", lambda *_: [problem])
    await turn_on(api)
    secret = await token(api, f'service "{name}" {{ policy = "read" }}')
    found = await api.json("GET", "/v1/problems", **by(secret))
    assert (len(found["Problems"]), "shop" in str(found)) == (count, False)


@pytest.mark.parametrize(
    ("kind", "name"), [("service-defaults", "web"), ("proxy-defaults", "global")]
)
async def test_an_injected_fault_is_a_warning_until_its_end(api, monkeypatch, kind, name):
    monkeypatch.setattr("raftreg.server.chaos.problems.SETTLE_S", 0)
    for year, expected in ((2099, ["fault_injected"]), (1971, [])):
        fault = {"Until": f"{year}-01-01T00:00:00Z", "Percent": 5, "Abort": {"Status": 503}}
        await api.json(
            "PUT", "/v1/config", json={"Kind": kind, "Name": name, "Raftreg": {"Faults": [fault]}}
        )
        assert await codes(api) == expected


@pytest.mark.parametrize("path", ["health/service/Web?passing", "catalog/service/web?pretty"])
async def test_http_lookups_count_while_they_miss_what_was_there(api, monkeypatch, path):
    monkeypatch.setattr("raftreg.problems.thresholds.LASTING_S", 0)
    lookups = api.server.context.meter.lookups

    async def facts(query="", **options):
        for _ in range(3):
            await api.json("GET", f"/v1/{path}{query}", **options)
            lookups.look(api.machine.state.catalog)
        return "".join(each.fact for each in lookups.problems())

    assert not await facts()
    await api.register("n1", "web", Service={"Tags": ["Main"]})
    assert not await facts("&tag=main") + await facts("&tag=typo")
    await api.register("n1", "web")
    assert "no instance has the tag main" in await facts("&tag=main")
    await api.register("n1", "web", Service={"Tags": ["Main"]})
    assert not await facts()
    await api.json("PUT", "/v1/catalog/deregister", json={"Node": "n1"})
    assert not await facts("&index=1") + await facts(headers={AGENT_HEADER: "n2"})
    assert "web by HTTP, and find nothing: this host sees no" in await facts()
