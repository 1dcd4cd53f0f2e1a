"""The warnings of a write know the reported callers, and respect the writer's rights."""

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
