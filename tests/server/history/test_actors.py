"""One permission shows who made a change, on every route."""

import math
import re

from raftreg.core.access.records import READ_ONLY_ID
from raftreg.core.access.rights import UNNAMED, Resource
from tests.server.access_rig import MANAGEMENT, by, put_token, token, turn_on
from tests.server.chaos.test_chaos import Stage
from tests.server.rollout.test_rollouts import START, Service

ALL_BUT_TOKENS = "\n".join(
    f'{each.value} = "read"' if each in UNNAMED else f'{each.value}_prefix "" {{ policy = "read" }}'
    for each in Resource
    if each not in (Resource.ACL, Resource.INTENTION)
)
PARAMETERS = {"kind": "service-defaults", "id": "1", "node": "n1", "key": "k"}
ACTOR = re.compile(r"Zed's token|Zed@laptop|192\.0\.2\.77")
WITH_ACTORS = {
    "/v1/history",
    "/v1/history/why/{name}",
    "/v1/mesh/chaos",
    "/v1/mesh/chaos/{id}",
    "/v1/mesh/config/{kind}/{name}/versions",
    "/v1/mesh/config/{kind}/{name}/versions/{revision}",
    "/v1/mesh/config/versions",
    "/v1/mesh/rollouts/{service}/history",
}


async def make_changes(api):
    """Change configuration, an experiment, a rollout and the catalog, by a token with a name."""
    body = {"Description": "Zed's token", "Policies": [{"Name": "global-management"}]}
    secret = (await api.json("PUT", "/v1/acl/token", json=body, **by(MANAGEMENT)))["SecretID"]
    api.http.headers.update({"X-Consul-Token": secret, "X-Forwarded-For": "192.0.2.77"})
    api.http.headers["X-Raftreg-Agent"] = "n1"
    stage, service = Stage(api), Service(api)
    await stage.set_up()
    await stage.second(70)
    await api.json("PUT", "/v1/mesh/chaos", json={"Service": "api", "Fault": "maintenance"})
    await api.json("PUT", "/v1/mesh/chaos/1/stop")
    await service.configure("defaults", Protocol="http")
    await service.ask("PUT", json=START, headers={"X-Raftreg-Author": "Zed@laptop"})
    await service.configure("splitter", Splits=[{"Weight": 100}])
    await service.judge()
    await api.json("PUT", "/v1/catalog/deregister", json={"Node": "n4", "ServiceID": "api-n4"})


async def paths_with_actors(api, secret):
    """Read every route but those of access control, and return those that name an actor."""
    found, names = set(), PARAMETERS | {"revision": str(api.machine.state.index)}
    for route in api.server.application().router.routes():
        path = re.sub(r"{(\w+)}", lambda m: names.get(m[1], "api"), route.resource.canonical)
        if route.method == "GET" and not re.search("/acl/|/(monitor|snapshot|view|stream)$", path):
            async with api.http.get(api.url + path, **by(secret)) as response:
                if ACTOR.search((await response.read()).decode(errors="replace")):
                    found.add(route.resource.canonical)
    return found


async def test_only_a_reader_of_tokens_learns_who_made_a_change(api, monkeypatch):
    for subject in ("chaos", "rollout"):
        monkeypatch.setattr(f"raftreg.server.{subject}.leader.TICK_S", math.inf)
    await turn_on(api)
    await make_changes(api)
    api.http.headers.clear()
    reader = await token(api, ALL_BUT_TOKENS)
    await put_token(api, "auditor", [READ_ONLY_ID])
    assert await paths_with_actors(api, reader) == set()
    assert await paths_with_actors(api, "auditor") >= WITH_ACTORS
    rows = await api.json("GET", "/v1/mesh/rollouts/api/history", **by(reader))
    assert [row["Author"] for row in rows] == ["rollout 1", "<hidden>"]
