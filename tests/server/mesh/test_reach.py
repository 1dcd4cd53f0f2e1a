"""The warnings of a write know the reported callers, and respect the writer's rights."""

import pytest

from raftreg.core.config.owners import OWNER
from raftreg.mesh.stats.report import MeshReport
from raftreg.mesh.stats.traffic import Traffic
from raftreg.mesh.types import Outcome
from tests.server.access_rig import by, token, turn_on

STRICT = {"Kind": "proxy-defaults", "Name": "global", "MutualTLSMode": "strict"}
EMPTY_SUBSET = {
    "Kind": "service-resolver",
    "Name": "api",
    "DefaultSubset": "v1",
    "Subsets": {"v1": {"Filter": "Service.Meta.version == v1"}},
}


def sidecar(service, *upstreams):
    given = [{"DestinationName": n, "LocalBindPort": at} for at, n in enumerate(upstreams, 9000)]
    proxy = {"DestinationServiceName": service, "Upstreams": given}
    return {"Service": f"{service}-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy}


async def test_warnings_name_only_what_the_reader_may_read(api):
    await api.register("n1", "api")
    traffic = Traffic()
    traffic.count("job", "api", "", Outcome(status=200, duration_s=0.1))
    report = MeshReport(reporter="r", traffic=traffic.report(1, 2.0))
    await api.server.mesh.records.report(report.encode(), "n1")
    *_, response = await api.ask("PUT", "/v1/config", json=EMPTY_SUBSET)
    path = f"/v1/mesh/config/warnings?revision={response.headers['X-Consul-Index']}"
    await turn_on(api)

    async def seen(*readable):
        secret = await token(api, "".join(f'{each} {{ policy = "read" }}' for each in readable))
        return "".join((await api.json("GET", path, **by(secret)))["Warnings"])

    nodes = 'node_prefix ""'
    assert (await seen(nodes, 'service_prefix ""')).startswith("Calls from job to api fail")
    assert (await seen(nodes, 'service "api"')).startswith("Calls to api would fail")
    assert (await seen('service "api"')).startswith("It is unknown")
    assert await seen(nodes, 'service "job"') == ""


async def test_warnings_follow_the_catalog_after_an_earlier_request(api):
    await api.register("n1", "api")
    *_, response = await api.ask("PUT", "/v1/config", json=EMPTY_SUBSET)
    path = f"/v1/mesh/config/warnings?revision={response.headers['X-Consul-Index']}"

    async def after_registering(service):
        body = {"Node": "n1", "Address": "10.0.0.1", "Service": service}
        await api.json("PUT", "/v1/catalog/register", json=body)
        return "".join((await api.json("GET", path))["Warnings"])

    assert (await after_registering(sidecar("web"))).startswith("Calls to api would fail")
    assert (await after_registering(sidecar("web", "api"))).startswith("Calls from web to api fail")
    assert await after_registering({"Service": "api", "Port": 80, "Meta": {"version": "v1"}}) == ""


async def tried(api, *operations, query="", **options):
    path = f"/v1/mesh/config?dry-run&warnings{query}"
    return await api.json("PUT", path, json={"Operations": operations}, **options)


def owned(name, kind="service-defaults", **fields):
    return {"Write": {"Kind": kind, "Name": name, "Meta": {OWNER: "platform"}, **fields}}


async def test_warnings_name_the_changed_entries_of_an_owner(api):
    names = [f"s{at}" for at in range(30)]
    await api.json("PUT", "/v1/mesh/config", json={"Operations": [*map(owned, names)]})
    changes = [owned(name, Protocol="http") for name in names]
    assert (await tried(api, *map(owned, names)))["Warnings"] == []
    assert (await tried(api, *changes, query="&plan"))["Warnings"] == []
    found = await tried(api, *changes)
    assert (len(found["Warnings"]), found["Harms"]) == (21, [])
    assert found["Warnings"][-1] == "More entries with an owner are changed."
    done = await api.json("PUT", "/v1/mesh/config", json={"Operations": changes})
    path = f"/v1/mesh/config/warnings?revision={done['Revision']}"
    await turn_on(api)
    secret = await token(api, 'service "s7" { policy = "read" }')
    assert (await api.json("GET", path, **by(secret)))["Warnings"] == [
        "service-defaults s7 is kept in the files of platform: their next write will undo this "
        "change. Make it there too."
    ]


async def test_an_entry_without_effect_on_calls_is_named_too(api):
    await api.json("PUT", "/v1/config", json=owned("default", "exported-services")["Write"])
    found = await tried(api, {"Delete": {"Kind": "exported-services", "Name": "default"}})
    assert found["Warnings"][0].startswith("exported-services default is kept in the files")


async def test_the_write_of_a_rollout_names_no_owner(api):
    subsets = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
    for name in subsets:
        await api.register(name, "api", Service={"Meta": {"version": name}})
    splits = [{"ServiceSubset": "v1", "Weight": 100}]
    entries = [
        owned("api", Protocol="http"),
        owned("api", "service-resolver", Subsets=subsets),
        owned("api", "service-splitter", Splits=splits),
    ]
    first = await api.json("PUT", "/v1/mesh/config", json={"Operations": entries})
    await api.json("PUT", "/v1/mesh/rollouts/api", json={"New": "v2"})
    revision = (await api.json("GET", "/v1/config/service-splitter/api"))["ModifyIndex"]
    assert revision > first["Revision"]
    assert await api.json("GET", f"/v1/mesh/config/warnings?revision={revision}") == {
        "Warnings": []
    }


async def load(api, seconds, **per_minute):
    """Report even loads on api, every two seconds of the manual clock."""
    for at in range(2, seconds + 1, 2):
        traffic = Traffic()
        for caller, calls in per_minute.items():
            for _ in range(at * calls // 60 - (at - 2) * calls // 60):
                traffic.count(caller, "api", "", Outcome(status=200, duration_s=0.1))
        api.advance(2.0)
        report = MeshReport(reporter=f"r{api.clock.monotonic()}", traffic=traffic.report(1, 2.0))
        await api.server.mesh.records.report(report.encode(), "n1")


@pytest.mark.parametrize(
    ("seconds", "per_minute", "rate"),
    [
        (2, 1320, ""),
        (16, 1320, " (22 a second)"),
        (100, 90, " (1.5 a second)"),
        (138, 3, " (3 a minute)"),
        (38, 3, ""),
    ],
)
async def test_a_warning_has_the_measured_rate(timed, seconds, per_minute, rate):
    await timed.register("n1", "api")
    await load(timed, seconds, job=per_minute)
    (line,) = (await tried(timed, {"Write": EMPTY_SUBSET}))["Harms"]
    assert line.startswith(f"Calls from job to api{rate} would fail: ")


async def test_the_rate_follows_the_load_of_readable_callers(timed):
    await timed.register("n1", "api")
    await load(timed, 100, job=6000)
    await load(timed, 90, job=600, web=300)
    (line,) = (await tried(timed, {"Write": EMPTY_SUBSET}))["Harms"]
    assert line.startswith("Calls from job, web to api (15 a second) would fail: ")
    await turn_on(timed)
    rules = 'node_prefix "" { policy = "read" } service "web" { policy = "read" }'
    secret = await token(timed, rules + 'service "api" { policy = "write" }')
    (line,) = (await tried(timed, {"Write": EMPTY_SUBSET}, **by(secret)))["Harms"]
    assert line.startswith("Calls from web to api (5 a second) would fail: ")


async def test_a_dropped_source_and_site_have_the_rate(timed):
    await timed.register("n1", "api")
    await timed.register("n1", "edge", Service={"Kind": "ingress-gateway"})
    sources = [{"Name": name, "Action": "allow"} for name in ("edge", "job")]
    sources.append({"Name": "*", "Action": "deny"})
    site = {"Port": 80, "Protocol": "http", "Services": [{"Name": "api", "Hosts": ["a.test"]}]}
    entries = [
        owned("api", Protocol="http"),
        owned("api", "service-intentions", Sources=sources),
        owned("edge", "ingress-gateway", Listeners=[site]),
    ]
    await timed.json("PUT", "/v1/mesh/config", json={"Operations": entries})
    await load(timed, 120, job=3, edge=1320)
    changes = (
        owned("api", "service-intentions", Sources=sources[::2]),
        owned("edge", "ingress-gateway"),
    )
    assert (await tried(timed, *changes))["Dropped"] == [
        "The intention job => api (3 a minute) would be dropped, and * => api denies these calls.",
        "The site a.test:80 of edge would go offline (calls from edge to api: 22 a second).",
    ]
