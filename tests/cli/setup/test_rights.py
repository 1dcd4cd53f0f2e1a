"""`raftreg invite` gives a person certain rights, and commands show and respect them."""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from raftreg.client.access.client_file import ClientFile
from raftreg.client.access.remedies import token_remedy
from raftreg.core import levels
from raftreg.core.access.host_tokens import accessors_of, person_accessor
from raftreg.core.dates import DAY_MS
from raftreg.runtime.clock import new_id
from raftreg.schema.access.joining import parse_word
from raftreg.server.access.problems import UNUSED_MS, unused_tokens
from raftreg.server.login.uses import TokenUses
from raftreg.server.problems.rule import Moment
from tests.server.access_rig import MANAGEMENT, by, put_policy
from tests.support.waiting import eventually

PATH = "/v1/acl/invitations"
LOOKUPS = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'


async def run(cluster, line, secret=MANAGEMENT, stdin=asyncio.subprocess.DEVNULL):
    """Return exit code, output and errors of a command."""
    address = f"127.0.0.1:{cluster.api.server.port}"
    child = await asyncio.create_subprocess_exec(
        Path(sys.executable).with_name("raftreg"),
        *line.split(),
        env=os.environ | {"RAFTREG_HTTP_ADDR": address, "RAFTREG_HTTP_TOKEN": secret},
        stdin=stdin,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    out, err = await child.communicate()
    return child.returncode, out.decode(), err.decode()


async def joined(cluster, word, node=None):
    """Return the secret of the token that an invitation gives."""
    body = {"Secret": word.secret.hex(), "Node": node, "Token": new_id()}
    await cluster.api.json("PUT", "/v1/acl/join", json=body)
    return body["Token"]


async def role(cluster, name, rules):
    body = {"Name": name, "Policies": [{"ID": await put_policy(cluster.api, rules)}]}
    return (await cluster.api.json("PUT", "/v1/acl/role", json=body, **by(MANAGEMENT)))["ID"]


async def listed(cluster):
    return await cluster.api.json("GET", PATH, **by(MANAGEMENT))


async def test_the_list_shows_the_rights_that_a_token_has_now(cluster):
    await role(cluster, "pay", LOOKUPS)
    line = "invite --user bob --owner-of web --auditor --role PAY --token-ttl 30d"
    _, word, said = await run(cluster, line)
    assert "bob (owner of web, auditor, role pay)" in said
    assert "everything" not in said
    await joined(cluster, parse_word(word))
    (row,) = await listed(cluster)
    assert row["TokenExpires"] > row["Expires"]
    body = {"Policies": [{"Name": "global-management"}]}
    path = f"/v1/acl/token/{person_accessor(row['ID'])}"
    await cluster.api.json("PUT", path, json=body, **by(MANAGEMENT))
    shown = (await run(cluster, "invite list"))[1]
    assert "bob (admin)" in shown
    assert "ends in " in shown


async def test_an_invitation_for_all_rights_says_so(cluster):
    for line in ("invite --user ann", "invite --user ann --admin"):
        assert "ann may do everything" in (await run(cluster, line))[2]
    for line in ("invite --admin", "invite --user ann --admin --auditor"):
        assert (await run(cluster, line))[0] == 2


async def test_a_person_at_a_terminal_must_name_a_right(cluster):
    keyboard, terminal = os.openpty()
    with os.fdopen(keyboard), os.fdopen(terminal):
        code, _, said = await run(cluster, "invite --user ann", stdin=terminal)
        assert (code, "--owner-of" in said, await listed(cluster)) == (2, True, [])
        assert (await run(cluster, "invite --user ann --admin", stdin=terminal))[0] == 0


async def test_terms_that_would_give_other_rights_are_refused(cluster):
    names = (
        "",
        "*",
        "web*",
        "a/b",
        "..",
        "consul",
        "Consul",
        "db-sidecar-proxy",
        "db-Sidecar-Proxy",
    )
    for body in (
        *({"User": "bob", "OwnerOf": [name]} for name in names),
        *({"User": "bob", "Roles": [name]} for name in ("", "unknown")),
        {"User": "bob", "RightOfALaterVersion": True},
        *({"OwnerOf": ["web"]}, {"Auditor": True}, {"TokenTTLSeconds": 1}),
    ):
        assert (await cluster.api.ask("PUT", PATH, json=body, **by(MANAGEMENT)))[0] == 400, body
    assert await listed(cluster) == []


async def test_below_their_level_the_new_terms_make_no_invitation(cluster):
    await role(cluster, "pay", LOOKUPS)
    cluster.api.machine.state.level = levels.PEOPLE - 1
    for terms in (
        {"OwnerOf": ["a"]},
        {"Auditor": True},
        {"Roles": ["pay"]},
        {"TokenTTLSeconds": 9},
    ):
        answer = await cluster.api.ask("PUT", PATH, json={"User": "bob"} | terms, **by(MANAGEMENT))
        assert "needs feature level" in str(answer[1])
    await cluster.invite(User="ann", ReadOnly=True)
    assert [row["Rights"] for row in await listed(cluster)] == [["read-only"]]


async def test_a_role_that_is_deleted_before_the_join_gives_nothing(cluster):
    role_id = await role(cluster, "pay", 'key_prefix "" { policy = "read" }')
    word = await cluster.invite(User="bob", Roles=["pay"])
    await cluster.api.json("DELETE", f"/v1/acl/role/{role_id}", **by(MANAGEMENT))
    await role(cluster, "pay", 'key_prefix "" { policy = "read" }')
    assert (await cluster.api.ask("GET", "/v1/kv/a", **by(await joined(cluster, word))))[0] == 403


async def test_a_token_ends_after_its_lifetime(cluster, monkeypatch):
    own = by(await joined(cluster, await cluster.invite(User="bob", TokenTTLSeconds=3600)))
    assert (await cluster.api.ask("GET", "/v1/kv/a", **own))[0] == 404
    now_s = cluster.api.clock.wall()
    monkeypatch.setattr(cluster.api.clock, "wall", lambda: now_s + 3601)
    assert (await cluster.api.ask("GET", "/v1/kv/a", **own))[0] == 403


async def test_a_use_is_recorded_daily_and_a_long_unused_token_is_reported(cluster, monkeypatch):
    api, context = cluster.api, cluster.api.server.context
    secret = await joined(cluster, await cluster.invite(User="bob", Auditor=True))
    state = api.machine.state

    def codes(after_ms):
        found = unused_tokens(lambda: state.time_ms + after_ms, Moment(state, 0))
        return [each.code for each in found if each]

    assert codes(2 * UNUSED_MS) == []
    context.upkeep.wake()
    await eventually(lambda: codes(UNUSED_MS + DAY_MS) == ["person_token_unused"])
    assert codes(UNUSED_MS - DAY_MS) == []
    assert "ends never, used within a day" in (await run(cluster, "invite list"))[1]

    await api.json("GET", "/v1/catalog/nodes", **by(secret))
    used, index = context.authorizer.principals.take_used(), state.index
    await TokenUses(context)._record(used)
    assert state.index == index
    monkeypatch.setattr(api.replica, "cluster_time_ms", lambda: state.time_ms + DAY_MS)
    await TokenUses(context)._record(used)
    assert state.index == index + 1


async def test_the_leader_deletes_the_policies_of_a_revoked_invitation(cluster):
    await joined(cluster, await cluster.invite(Services=["web"]), "host-1")
    table = cluster.api.machine.state.acl
    assert len(table.written_policies()) == 2
    (row,) = await listed(cluster)
    for path in (f"{PATH}/{row['ID']}", f"/v1/acl/token/{accessors_of('host-1')[0]}"):
        await cluster.api.json("DELETE", path, **by(MANAGEMENT))
    cluster.api.server.context.upkeep.wake()
    await eventually(lambda: not table.written_policies())


@pytest.mark.parametrize(
    ("lacks", "right"),
    [
        ("""'service:write' on "db-sidecar-proxy\"""", "`--owner-of db`"),
        ("""'intention:write' on "db\"""", "`--owner-of db`"),
        ("""'key:read' on "app/db/password\"""", "`--owner-of db`"),
        ("""'key:read' on "config/a\"""", "a `--role` with key:read"),
        ("""'service:read' on "db\"""", "a `--role` with service:read"),
        ("""'service:write' on "consul\"""", "a `--role` with service:write"),
        ("""'intention:write' on "*\"""", "a `--role` with intention:write"),
        ("'acl:read'", "`--auditor`"),
        ("'acl:write'", "`--admin`"),
    ],
)
def test_a_refusal_names_the_least_right(lacks, right):
    assert right in token_remedy(f"lacks permission {lacks}", ClientFile(http_addr="a"))
