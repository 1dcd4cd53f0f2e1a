"""Every writing route meets a slow commit, and a client that repeats its request.

A seed chooses how long commits take, and when the repetition arrives. A further one follows the
response, as if that was lost. All three must succeed alike, and the write must take effect once.
"""

import asyncio
import inspect
import itertools
import re
from random import Random

import pytest

from bench.issuer import RULE
from raftreg.config import ExternalCheckSettings
from raftreg.core.snapshots.lineage import lineage_of, put_lineage
from raftreg.model import Lineage
from raftreg.schema.access.joining import parse_word
from raftreg.server.chaos.leader import ChaosLeader
from raftreg.server.rollout.leader import RolloutLeader
from tests.cli.setup.test_join import issued, started
from tests.server.access.test_permissions import ALLOW, DEFAULTS, PAIR, V2, routes
from tests.server.access_rig import MANAGEMENT
from tests.server.chaos.test_chaos import stage
from tests.server.datacenters.conftest import pair, site
from tests.server.login.conftest import issuer, signed
from tests.server.migration.test_shared_keys import both
from tests.support.properties import examples

__all__ = ["both", "pair", "site", "stage"]
COMMIT_S_MAX = 1.0
NODE = {"Node": "n1", "Address": "127.0.0.1"}
OK = (200, 200, 200)
#: The last repetition of a request that deletes its own token is refused.
TOKEN_GONE = (200, 200, 403)
#: Routes that propose no command while their caller waits.
WITHOUT_COMMIT = (
    r"/(authorize|translate|preview|dry-run|discovery-chain|remote-rows|sign|keyring)\b",
    r"/(renew|denials|problems|report|token-uses|coordinate/update|acl/authority)\b",
    r"/acl/(create|update|destroy|clone)\b",  # Consul's former API, always refused
)
#: Routes that raftreg's clients don't repeat.
NOT_REPEATED = (r"/(operator/raft|acl/bootstrap|snapshot|datacenters/join|datacenter/admit)\b",)


class Client:
    """Sends each write three times under one request id."""

    def __init__(self, rng):
        self.rng = rng
        self._numbers = itertools.count(1)

    def use(self, api):
        """Send to this server from now on, and delay its commits."""
        self.api, propose = api, api.replica.propose

        async def slowly(*arguments, **options):
            await asyncio.sleep(self.rng.uniform(COMMIT_S_MAX / 2, COMMIT_S_MAX))
            return await propose(*arguments, **options)

        api.replica.propose = slowly

    async def send(self, route, *values, query="", body=None, token=MANAGEMENT):
        """Return the three statuses and bodies. `values` replace the parameters of the route."""
        method, path = re.sub(r"{\w+}", "{}", route).format(*values).split()
        headers = {"X-Consul-Token": token, "X-Raftreg-Request-Id": f"c/{next(self._numbers)}/1"}

        async def ask(after_s=0.0):
            await asyncio.sleep(after_s)
            return (await self.api.ask(method, path + query, json=body, headers=headers))[:2]

        first = await asyncio.gather(ask(), ask(self.rng.uniform(0, COMMIT_S_MAX / 4)))
        return tuple(zip(*first, await ask(), strict=True))

    async def __call__(self, route, *values, commands_max=1, **options):
        """Check a write, and return its response. An idempotent one may take several commands."""
        before = self.api.machine.state.index
        statuses, bodies = await self.send(route, *values, **options)
        assert (statuses, bodies) == (OK, (bodies[0],) * 3), route
        assert 0 < self.api.machine.state.index - before <= commands_max, route
        return bodies[0]


async def registry(write):
    check = {"CheckID": "c", "Name": "c", "Definition": {"TTL": "1h"}}
    external = {"NodeMeta": {"external-node": "true"}, "Check": check}
    await write("PUT /v1/catalog/register", body=NODE | external)
    await write("PUT /v1/health/external/{verb}/{node}/{check}", "pass", "n1", "c", commands_max=2)
    session = (await write("PUT /v1/session/create", body={"Node": "n1", "Checks": []}))["ID"]
    assert await write("PUT /v1/kv/{key}", "a", query="?cas=0")
    assert await write("PUT /v1/kv/{key}", "a", query=f"?acquire={session}")
    assert await write("PUT /v1/kv/{key}", "a", query=f"?release={session}")
    await write("PUT /v1/txn", body=[{"KV": {"Verb": "cas", "Key": "b", "Index": 0}}])
    await write("DELETE /v1/kv/{key}", "a")
    await write("DELETE /v1/history/values/{key}", "a")
    await write("DELETE /v1/history/catalog", query="?service=web")
    await write("PUT /v1/history/settings", body={"KeepsValues": False})
    await write("PUT /v1/session/destroy/{id}", session)
    await write("PUT /v1/catalog/deregister", body={"Node": "n1"})
    await write("PUT /v1/event/fire/{name}", "deploy")
    query = {"Name": "q", "Service": {"Service": "web"}}
    made = await write("POST /v1/query", body=query)
    await write("PUT /v1/query/{id}", made["ID"], body=query | {"Name": "r"})
    await write("DELETE /v1/query/{id}", made["ID"])
    await write("PUT /v1/operator/autopilot/configuration", body={"MaxTrailingLogs": 9})
    sync = {"type": "node-sync", "node": {"name": "n2", "address": "127.0.0.1"}}
    await write("PUT /v1/internal/node-sync", body=sync)
    lease = {"Node": "n3", "Address": "127.0.0.1", "Check": {"CheckID": "serfHealth"}}
    await write("PUT /v1/catalog/register", body=lease)
    await write("PUT /v1/drain/{node}", "n3")
    await write("DELETE /v1/drain/{node}", "n3")


async def mesh(write):
    entry = ("service-defaults", "web")
    await write("PUT /v1/config", query="?cas=0", body=DEFAULTS)
    revision = write.api.machine.state.index
    await write("DELETE /v1/config/{kind}/{name}", *entry)
    await write("PUT /v1/mesh/config/{kind}/{name}/restore", *entry, query=f"?revision={revision}")
    resolver = {"Kind": "service-resolver", "Name": "web", "ConnectTimeout": "3s"}
    await write("PUT /v1/mesh/config", body={"Operations": [{"Write": resolver, "Cas": 0}]})
    await write("PUT /v1/config", body=resolver | {"ConnectTimeout": "4s"})
    statuses, bodies = await write.send("PUT /v1/mesh/rollback/{service}", "web")
    assert (statuses, {each["Revision"] for each in bodies}) == (OK, {revision + 5})
    made = await write("POST /v1/connect/intentions", body=ALLOW)
    await write("PUT /v1/connect/intentions/{id}", made["ID"], body=ALLOW | {"Action": "deny"})
    await write("DELETE /v1/connect/intentions/{id}", made["ID"])
    await write("PUT /v1/connect/intentions/exact", query=PAIR, body={"Action": "deny"})
    await write("DELETE /v1/connect/intentions/exact", query=PAIR)
    await write.api.json("GET", "/v1/connect/ca/roots")  # creates the first root
    await write("PUT /v1/connect/ca/configuration", body={"Rotate": True})
    await write("PUT /v1/connect/ca/trust-domain")
    await write("PUT /v1/mesh/rollouts/{service}", "web", body={"New": "v2", "Filter": V2})
    await write("PUT /v1/mesh/rollouts/{service}/pause", "web")
    await write("PUT /v1/mesh/rollouts/{service}/resume", "web")
    await write("PUT /v1/mesh/rollouts/{service}/promote", "web")
    await write("PUT /v1/mesh/rollouts/{service}/undo", "web")
    await write("DELETE /v1/mesh/rollouts/{service}", "web")
    await write("PUT /v1/mesh/chaos/cluster", body={"Enabled": True})


async def access(write):
    await write("PUT /v1/acl/auth-method", body=issuer().method())
    await write("PUT /v1/acl/auth-method/{name}", "ci", body=issuer().method())
    own = (await write("PUT /v1/acl/policy", body={"Name": "a"}))["ID"]
    await write("PUT /v1/acl/policy/{id}", own, body={"Name": "b"})
    await write("DELETE /v1/acl/policy/{id}", own)
    own = (await write("PUT /v1/acl/role", body={"Name": "a"}))["ID"]
    await write("PUT /v1/acl/role/{id}", own, body={"Name": "b"})
    await write("DELETE /v1/acl/role/{id}", own)
    own = (await write("PUT /v1/acl/binding-rule", body=RULE))["ID"]
    await write("PUT /v1/acl/binding-rule/{id}", own, body=RULE | {"Description": "b"})
    await write("DELETE /v1/acl/binding-rule/{id}", own)
    own = (await write("PUT /v1/acl/token", body={}))["AccessorID"]
    await write("PUT /v1/acl/token/{id}", own, body={"Description": "b"})
    await write("PUT /v1/acl/token/{id}/clone", own, body={})
    secret = {"SecretID": "5ec2e700-0000-4000-8000-000000000000"}
    await write("PUT /v1/acl/token/{id}/rotate", own, body=secret)
    await write("DELETE /v1/acl/token/{id}", own)
    await write("PUT /v1/acl/binding-rule", body=RULE)
    login = {"AuthMethod": "ci", "BearerToken": signed()}
    made = await write("POST /v1/acl/login", body=login, token="")
    assert (await write.send("POST /v1/acl/logout", token=made["SecretID"]))[0] == TOKEN_GONE
    await write("DELETE /v1/acl/auth-method/{name}", "ci")
    for mode in ("audit", "enforce"):
        await write("PUT /v1/acl/mode", body={"Mode": mode})


async def hosts(write):
    # The secret of an invitation is not stored, so each repetition gets an invitation of its own.
    statuses, (made, *_) = await write.send("PUT /v1/acl/invitations", body={"Uses": 2})
    assert statuses == OK
    secret, tokens = parse_word(made["Invitation"]).secret.hex(), {"a": "1" * 32, "b": "2" * 32}
    for node, token in tokens.items():
        body = {"Secret": secret, "Node": node, "Token": token}
        await write("PUT /v1/acl/join", body=body, token="", commands_max=2)
    grant = {"User": "u", "Services": ["web"], "Token": "3" * 32}
    await write("PUT /v1/acl/hosts/{node}/grants", "a", body=grant, token=tokens["a"])
    await write("DELETE /v1/acl/hosts/{node}/grants/{user}", "a", "u", token=tokens["a"])
    await write("DELETE /v1/acl/hosts/{node}", "b")
    absent = {"Nodes": ["a"], "AbsentSeconds": 3600}
    await write("PUT /v1/acl/absent-hosts/forget", body=absent, commands_max=3)
    await write("DELETE /v1/acl/invitations/{id}", made["ID"])
    _, (made, *_) = await write.send("PUT /v1/acl/invitations", body={"User": "u"})
    body = {"Secret": parse_word(made["Invitation"]).secret.hex(), "Node": None, "Token": "4" * 32}
    await write("PUT /v1/acl/join", body=body, token="", commands_max=2)
    assert (await write.send("DELETE /v1/acl/join", token=body["Token"]))[0] == TOKEN_GONE


@pytest.fixture(params=range(examples(4)))
def write(request, virtual_time, monkeypatch):
    """A client with a seed. Only its requests change rollouts and experiments."""
    for part in (ChaosLeader, RolloutLeader):
        monkeypatch.setattr(part, "run", lambda *_: asyncio.Event().wait())
    return Client(Random(request.param))


@pytest.mark.parametrize("story", [registry, mesh, access, hosts])
async def test_one_cluster(write, tmp_path, story):
    external = ExternalCheckSettings(enabled=True)
    async with started(tmp_path, external_checks=external, **issued(tmp_path)) as cluster:
        write.use(cluster.api)
        await story(write)


async def test_datacenters(write, pair):
    west, _ = pair
    write.use(west)
    assert (await write.send("PUT /v1/datacenters/invite", body=west.terms()))[0] == OK
    await write("PUT /v1/acl/policy", body={"Name": "p"})
    statuses, bodies = await write.send(
        "PUT /v1/datacenter/{name}", "east", body={"Policies": ["p"]}
    )
    assert (statuses, bodies[-1]["Policies"]) == (OK, ["p"])
    state = west.machine.state
    put_lineage(state, Lineage(id=lineage_of(state).id, paused=(state.datacenters["east"].id,)))
    statuses, bodies = await write.send("PUT /v1/datacenters/resume")
    assert (statuses, bodies[-1]["Datacenters"][0]["Paused"]) == (OK, False)
    await write("DELETE /v1/datacenter/{name}", "east")


@pytest.mark.parametrize("stop", ["PUT /v1/mesh/chaos/stop", "PUT /v1/mesh/chaos/{id}/stop"])
async def test_chaos(write, stage, stop):
    await stage.second(40)
    write.use(stage.server)
    await write(
        "PUT /v1/mesh/chaos", body={"Service": "api", "Fault": "maintenance"}, commands_max=2
    )
    assert (await write.send(stop, 1))[0] == OK
    assert [row["State"] for row in await stage.server.json("GET", "/v1/mesh/chaos")] == ["done"]


async def test_migration(write, both):
    write.use(both.raftreg)
    for route, body in {
        "PUT /v1/internal/shared-keys": {"Bridge": "consul", "Fence": "raftreg/bridge/.fence/2"},
        "PUT /v1/internal/shared-keys/copies": {"Deleted": ["k"]},
    }.items():
        index = (await both.raftreg.json("GET", "/v1/internal/shared-keys"))["Index"]
        await write(route, query=f"?cas={index}", body=body)


async def test_every_writing_route_is_sent(api):
    source = inspect.getsource(inspect.getmodule(Client))
    exempt = re.compile("|".join(("^GET ", *WITHOUT_COMMIT, *NOT_REPEATED)))
    assert [
        each for each in routes(api) if not (f'"{each}"' in source or exempt.search(each))
    ] == []
