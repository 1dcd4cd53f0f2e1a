"""Denials of the whole cluster, and the switch to enforcement."""

import pytest

from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.http.access.denials import Denial, encode_report
from raftreg.http.reply import AGENT_HEADER
from raftreg.server.access import reports as access_reports
from tests.server.access_rig import MANAGEMENT, by, token, turn_on


def denial(name="a", last_ms=1, **fields):
    return Denial(
        accessor="x",
        description="",
        source="header",
        resource=Resource.KEY,
        name=name,
        level=Level.READ,
        times=3,
        last_ms=last_ms,
        **fields,
    )


async def report(api, node, *denials, secret=MANAGEMENT):
    headers = {"X-Consul-Token": secret, AGENT_HEADER: node}
    body = encode_report(denials)
    return await api.ask("PUT", "/v1/internal/denials", data=body, headers=headers)


async def listed(api):
    rows = await api.json("GET", "/v1/acl/denials", **by(MANAGEMENT))
    return [(row["Node"], row["Name"], row["Times"]) for row in rows]


async def test_the_list_has_denials_of_servers_and_agents_the_newest_first(api):
    await turn_on(api, Mode.AUDIT)
    await api.ask("GET", "/v1/kv/config/a")
    await report(api, "n1", denial("old"), denial("newer", 2))
    await report(api, "n2", denial("newest", 3))
    assert await listed(api) == [
        ("s1", "config/a", 1),
        ("n2", "newest", 3),
        ("n1", "newer", 3),
        ("n1", "old", 3),
    ]
    await report(api, "n1", denial("newer", 2))
    assert ("n1", "old", 3) not in await listed(api), "a report replaces the earlier one"


async def test_an_agent_reports_only_for_its_own_node(api):
    await turn_on(api)
    agent = await token(api, 'node "n1" { policy = "write" }')
    assert (await report(api, "n1", denial(), secret=agent))[0] == 200
    assert (await report(api, "n2", denial(), secret=agent))[0] == 403


async def test_a_wrong_clock_of_an_agent_does_not_hide_other_denials(api):
    await turn_on(api, Mode.AUDIT)
    await report(api, "n1", denial("late", 10**18), denial("early", -(10**18)))
    await api.ask("GET", "/v1/kv/config/a")
    assert {name for _, name, _ in await listed(api)} == {"config/a", "late", "early"}


async def test_the_number_of_denials_is_limited(api, monkeypatch):
    monkeypatch.setattr(access_reports, "ROWS_MAX", 10)
    monkeypatch.setattr(access_reports, "SHOWN_MAX", 3)
    await turn_on(api)
    for number in range(5):
        await report(api, f"n{number}", *(denial(str(at), at) for at in range(4)))
    assert await listed(api) == [("n4", name, 3) for name in ("3", "2", "1")]


async def switch(api, mode, secret=MANAGEMENT):
    body = {"Mode": mode}
    status, text, _ = await api.ask("PUT", "/v1/acl/mode", json=body, **by(secret))
    return status, text


async def test_the_mode_is_shown_and_switched(api):
    await turn_on(api, Mode.AUDIT)
    status, mode, _ = await api.ask("GET", "/v1/acl/mode", **by(MANAGEMENT))
    assert (status, mode) == (200, {"Mode": "audit", "DefaultPolicy": "deny", "OldAgents": []})
    assert (await api.ask("GET", "/v1/kv/a"))[0] == 404
    assert await switch(api, "enforce") == (200, True)
    assert (await api.ask("GET", "/v1/kv/a"))[0] == 403
    assert await switch(api, "audit") == (200, True)
    assert (await api.ask("GET", "/v1/kv/a"))[0] == 404


@pytest.mark.parametrize("mode", [Mode.AUDIT, Mode.ENFORCE])
async def test_audit_mode_does_not_open_the_switch(api, mode):
    await turn_on(api, mode)
    reader = await token(api, 'acl = "read"')
    assert (await switch(api, "enforce", reader))[0] == 403
    assert (await api.ask("GET", "/v1/acl/denials", **by(reader)))[0] == 200
    assert (await api.ask("GET", "/v1/acl/denials"))[0] == 403


async def test_without_access_control_there_is_nothing_to_switch(api):
    assert (await switch(api, "enforce"))[0] == 401
    assert (await api.ask("GET", "/v1/acl/denials"))[0] == 401
