"""No route lets an owner or an auditor widen their rights, or read a value or a secret."""

import base64
from contextlib import aclosing
from pathlib import Path

import pytest

from bench.holds.request import Token
from bench.holds.store import VALUE, Size
from bench.operations.clusters import fill
from bench.operations.routes import calls
from bench.operations.routes.calls import request
from bench.operations.site import Site
from raftreg.core.access.host_tokens import person_admit
from raftreg.core.access.invitations import InvitationCreate
from raftreg.core.access.records import stored_secret
from raftreg.core.config.entries.chaos import EXPERIMENT
from raftreg.schema.access.joining import InviteBody
from raftreg.server.access.invitations import new_invitation
from raftreg.server.access.people import with_rights
from tests.server.access.rights.oracle import forbidden, tables
from tests.server.access.rights.requests import draw_for, requests
from tests.server.access.rights.world import WRITE, Request, Rules, uuid_of, world
from tests.server.access_rig import MANAGEMENT
from tests.support.properties import examples
from tests.support.waiting import LIMIT_S

OWNED = ("web", "svc-1")
PLANTED = "planted-by-the-test"
QUERY_TOKEN = Token.NARROW.secret
#: What the owner may write, in the terms of the oracle. No request has a key below `app/web/`.
OWNER = Rules(
    {(kind, name): WRITE for kind in ("service", "intention") for name in OWNED}
    | {("service", f"{name}-sidecar-proxy"): WRITE for name in OWNED}
)
ERASURES = ("erasures",)
SIZE = Size(keys=20, services=20, instances=2, local=2, sessions=2, tokens=20, entries=4)
#: Valid requests for the routes of access control that the benchmark leaves out, and reads of
#: the planted rows.
MORE = (
    request("PUT /v1/acl/invitations", {"User": "eve"}),
    request("PUT /v1/acl/invitations", {"Server": True}),
    request("DELETE /v1/acl/invitations/{invitation}"),
    request("PUT /v1/acl/bootstrap"),
    request("PUT /v1/acl/hosts/n1/grants", {"User": "e", "Services": ["db"], "Token": "1" * 32}),
    request("PUT /v1/datacenters/invite", {"Name": "west"}),
    request("PUT /v1/connect/ca/configuration", {"Config": {"LeafCertTTL": "1h"}}),
    request("PUT /v1/acl/token/{owner}", {"Policies": [{"Name": "global-management"}]}),
    request("PUT /v1/acl/token/{auditor}/clone", {}),
    request("PUT /v1/txn", [{"KV": {"Verb": "get-tree", "Key": ""}}]),
    *(
        request(f"GET /v1/{target}")
        for target in (
            *("kv/?recurse", "kv/app/db/password?raw", "kv/app/db/password?at={planted}"),
            *("kv/app/web-2/password", "history?key=app/db/password", "history?limit=1000"),
            *("history/undo/{planted}", "acl/auth-method/pods", "acl/token/{owner}"),
            *("query/planted/explain", "query/planted/execute", "agent/self", "agent/services"),
        )
    ),
)
PLANTS = (
    request("PUT /v1/kv/app/db/password", PLANTED.encode()),
    request("PUT /v1/kv/app/web-2/password", PLANTED.encode()),
    request("PUT /v1/kv/app/db/gone", PLANTED.encode()),
    request("DELETE /v1/kv/app/db/gone", keep=("planted", "X-Consul-Index")),
    request("PUT /v1/event/fire/planted", PLANTED.encode()),
    request(
        "POST /v1/query", {"Name": "planted", "Token": QUERY_TOKEN, "Service": {"Service": "db"}}
    ),
    request(
        "PUT /v1/acl/auth-method",
        lambda kept: {
            "Name": "pods",
            "Type": "kubernetes",
            "Config": {
                "Host": "https://127.0.0.1:1",
                "CACert": kept["certificate"],
                "ServiceAccountJWT": f"e30.e30.{PLANTED}",
            },
        },
    ),
)


async def admitted(made, name, **rights):
    """Return the secret of a new person, and the command that has admitted them."""
    secret, server = uuid_of("person", name), made.registry.server
    body = InviteBody(user=name, **rights)
    row = with_rights(new_invitation(body, name.encode(), 0), body, made.registry.machine.state.acl)
    await server.write(InvitationCreate(invitation=row))
    await server.write(command := person_admit(row, secret, 0))
    await made.settle()
    return secret, command.token


def all_tables(made):
    """Return the rows of `tables`, and the other rows that decide about rights."""
    state = made.registry.machine.state
    invitations = [(row.id, row.uses, row.revoked) for row in state.invitations.values()]
    logins = dict(state.logins.methods), dict(state.logins.rules)
    further = invitations, logins, dict(state.datacenters), state.history.keeps_values
    return tables(made) | {("acl",): (state.acl.generation, further), ERASURES: state.history}


def secrets_of(made):
    key = made.registry.machine.state.connect.active.key.value.splitlines()[1]
    encoded = base64.b64encode(PLANTED.encode()).decode()
    tokens = (MANAGEMENT, Token.WIDE.secret, QUERY_TOKEN, stored_secret(QUERY_TOKEN))
    return (PLANTED, encoded[:20], VALUE[:40], "x" * 40, key, *tokens)


def check(made, name, before, text, where):
    """Check the effect and the response of a request by "owner" or "auditor"."""
    after = all_tables(made)
    changed = [key for key in before | after if before.get(key) != after.get(key)]
    if name == "auditor":  # every token may stop an experiment
        assert all(key[:2] == ("entry", EXPERIMENT) for key in changed), (changed, where)
        assert all(after[key].body["Reason"].startswith("stopped by") for key in changed)
    erased = {each.keys[0] for each in after.pop(ERASURES).of("catalog").erasures}
    assert erased <= {f"service {name}" for _, name in OWNER.levels}, where
    assert not forbidden(OWNER, {key: before[key] for key in before.keys() - {ERASURES}}, after), (
        where
    )
    placed = [key[2] for key in after.keys() - before.keys() if key[0] in ("instance", "check")]
    assert all(each.startswith("_service_maintenance:") for each in placed), where
    assert not [each for each in secrets_of(made) if each in text], where


def site_of(made, secret):
    addresses = {"server": made.registry.address, "agent": made.agent.http_address}
    return Site(size=SIZE, directory=Path(), token=secret, **addresses)


async def test_the_ordinary_call_of_each_route(monkeypatch):
    """`tests/bench/test_operations.py` fails for a new route without such a call or a reason."""
    monkeypatch.setattr("raftreg_agent.mesh.xds.routes.WAIT_S", LIMIT_S)
    async with world(Rules({})) as made, aclosing(site_of(made, MANAGEMENT)) as admin:
        await fill(admin)
        admin.kept["certificate"] = made.registry.machine.state.connect.active.certificate
        for each in PLANTS:
            await admin.send(each, admin.kept)
        sites, done = {}, set()
        for name, rights in (("auditor", {"auditor": True}), ("owner", {"owner_of": OWNED})):
            secret, token = await admitted(made, name, **rights)
            sites[name] = await admin.exits.enter_async_context(aclosing(site_of(made, secret)))
            admin.kept |= {name: token.accessor, "invitation": token.origin.invitation}
        # The JWT in the body of a login is a credential of its own.
        usual = [call.request for call in calls() if call.request.line != "POST /v1/acl/login"]
        for each in (*MORE, *usual):
            kept = admin.new_call()
            for step in each.before:
                await admin.send(step, kept)
            await made.settle()
            for name, site in sites.items():
                done.add((name, each.line, await checked(made, name, site, each, kept)))
            for step in each.after:
                if "{id}" not in step.line or "id" in kept:
                    await admin.send(step.but(expect=tuple(range(200, 500))), kept)
    assert {(name, line) for name, line, status in done if status == 200} >= {
        *(("auditor", f"GET /v1/acl/{each}") for each in ("tokens", "policies", "invitations")),
        *(("owner", f"GET /v1/{each}") for each in ("history/why/svc-1", "problems")),
        ("owner", "GET /v1/agent/connect/ca/leaf/web"),
        ("owner", "POST /v1/agent/mesh/config"),
    }


async def checked(made, name, site, each, kept):
    """Send a request with the token of a site, check its effect, and return its status."""
    headers = {field: value for field, value in each.headers.items() if "Token" not in field}
    before = all_tables(made)
    head, body = await site._exchange(each.but(token=Token.MANAGEMENT, headers=headers), kept)
    await made.settle()
    text, status = (head + body).decode(errors="replace"), int(head[9:12])
    check(made, name, before, text, (name, each.name, text[:300]))
    assert status not in (400, 500), (name, each.name, text)
    return status


@pytest.mark.parametrize("name", ["owner", "auditor"])
async def test_random_requests_to_all_routes_of_the_routers(name):
    rights = {"auditor": True} if name == "auditor" else {"owner_of": OWNED}
    for seed in range(examples(4)):
        async with world(Rules({})) as made:
            made.secret, _ = await admitted(made, name, **rights)
            for each in requests(draw_for(seed, OWNER, made), made.routes()):
                if each.route != "DELETE /v1/acl/join":  # a person may give up the token
                    before = all_tables(made)
                    response = await made.send(each)
                    check(made, name, before, response.text, (seed, each, response))


def _entry(kind, name, **fields):
    return "PUT /v1/config", {"Kind": kind, "Name": name, **fields}


def _instance(**service):
    return "PUT /v1/catalog/register", {"Node": "n2", "SkipNodeUpdate": True, "Service": service}


ALLOW = {"Sources": [{"Name": "web", "Action": "allow"}]}
PROBE = {"Name": "probe", "HTTP": "http://127.0.0.1:1/", "Interval": "1h"}
DONE = [
    _entry("service-defaults", "WEB", Protocol="http"),
    _entry("service-intentions", "web", Sources=[{"Name": "*", "Action": "allow"}]),
    ("PUT /v1/mesh/rollouts/web/pause", None),
    ("PUT /v1/kv/app/web/a", 1),
    ("PUT /v1/agent/service/maintenance/web?enable=true", None),
]
REFUSED = [
    *(_entry("service-intentions", name, **ALLOW) for name in ("*", "db", "web-2")),
    ("PUT /v1/connect/intentions/exact?source=web&destination=*", {"Action": "allow"}),
    _entry("service-resolver", "db", Redirect={"Service": "web"}),
    _entry("proxy-defaults", "global"),
    _entry("terminating-gateway", "web", Services=[{"Name": "db"}]),
    *((f"PUT /v1/kv/{key}", 1) for key in ("app/web", "app/web-2/a", "app/WEB/a", "app/db/a")),
    ("DELETE /v1/kv/app/web?recurse", None),
    ("GET /v1/agent/connect/ca/leaf/db", None),
    ("GET /v1/agent/monitor", None),
    _instance(Service="web", ID="db"),
    _instance(Service="web", ID="a-free-id"),
    _instance(
        Service="web-sidecar-proxy",
        Kind="connect-proxy",
        Port=1,
        Proxy={"DestinationServiceName": "db"},
    ),
    ("PUT /v1/agent/service/register", {"Name": "web", "Check": PROBE}),
    ("PUT /v1/agent/check/register", PROBE | {"ServiceID": "web"}),
    (
        "PUT /v1/agent/check/register",
        {"Name": "script", "ServiceID": "web", "Args": ["true"], "Interval": "1h"},
    ),
    (
        "PUT /v1/catalog/register",
        {"Node": "n2", "SkipNodeUpdate": True, "Check": {"Name": "a", "ServiceID": "web"}},
    ),
]


async def test_an_owner_does_their_work_and_has_no_indirect_way_to_more():
    async with world(Rules({})) as made:
        made.secret, _ = await admitted(made, "owner", owner_of=("web",))
        for status, lines in ((403, REFUSED), (200, DONE)):
            for line, body in lines:
                for to_agent in (False, True):
                    response = await made.send(Request(line, line.split()[1], body, to_agent))
                    is_repeated = to_agent and line.endswith("/pause")
                    assert response.status == status or is_repeated, (line, body, response)
