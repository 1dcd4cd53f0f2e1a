"""A token from a grant changes only its own sessions, on every path."""

import msgspec
import pytest

from raftreg.core.access.commands import AclTokenSet
from raftreg.core.access.host_tokens import accessors_of, grant_accessor, granted_token
from raftreg.core.access.invitations import GrantSet
from raftreg.core.access.records import MANAGEMENT_ID, AclToken, Grants, Mode, hash_secret
from raftreg.core.commands import SessionCreate
from raftreg.model import Session
from tests.server.access_rig import by, put_policy, token, turn_on

WRITE = 'session "n1" { policy = "write" }'


@pytest.fixture(params=[True, False], ids=["fast path", "framework"])
def fast_path(request):
    return request.param


@pytest.fixture
async def host(api):
    """A host whose token is "host", with grants whose tokens are "web" and "db"."""
    await api.register("n1")
    await turn_on(api)
    own = AclToken(
        accessor=accessors_of("n1")[0],
        secret_hash=hash_secret("host"),
        grants=Grants(policies=(MANAGEMENT_ID,)),
    )
    index = (await api.server.write(AclTokenSet(token=own))).index
    for user in ("web", "db"):
        row = granted_token("n1", user, [user], user, 0)
        await api.server.write(GrantSet(token=row, parent_index=index, former_index=0))
    return api


async def create(api, secret):
    body = {"Node": "n1", "Checks": [], "TTL": "1h"}
    return (await api.json("PUT", "/v1/session/create", json=body, **by(secret)))["ID"]


async def statuses(api, session, secret):
    """Return the statuses of all requests that change a session or depend on its owner."""
    requests = (
        ("PUT", f"session/renew/{session}", None),
        ("PUT", "internal/renew", {"sessions": [session]}),
        ("POST", "query", {"Session": session, "Service": {"Service": "web"}}),
        ("PUT", f"session/destroy/{session}", None),
    )
    return {
        (await api.ask(method, f"/v1/{path}", json=body, **by(secret)))[0]
        for method, path, body in requests
    }


async def test_a_grant_changes_only_its_own_sessions(host):
    for other in ("web", "host"):
        session = await create(host, other)
        assert await statuses(host, session, "db") == {403}
        assert session in host.machine.state.sessions
    _, text, _ = await host.ask("PUT", f"/v1/session/destroy/{session}", **by("db"))
    assert "another token" in text
    assert await statuses(host, await create(host, "db"), "db") == {200}


async def test_a_session_rule_covers_all_sessions_of_its_node(host):
    row = host.machine.state.acl.tokens[grant_accessor("n1", "db")]
    grants = msgspec.structs.replace(row.grants, policies=(await put_policy(host, WRITE),))
    widened = msgspec.structs.replace(row, grants=grants)
    await host.server.write(AclTokenSet(token=widened, update=True))
    for secret in ("host", await token(host, WRITE), "db"):
        assert await statuses(host, await create(host, "web"), secret) == {200}


async def test_a_session_of_an_earlier_version_and_audit_mode_refuse_no_grant(host):
    await host.server.write(SessionCreate(session=Session(id="old", node="n1", node_checks=())))
    assert await statuses(host, "old", "db") == {200}
    await turn_on(host, Mode.AUDIT)
    assert await statuses(host, await create(host, "web"), "db") == {200}
