"""Tokens end when nobody uses them."""

import pytest

from raftreg.http.access import token_uses
from raftreg.server import upkeep
from raftreg.server.access.upkeep import REPORTS_MS
from tests.server.access.test_routes import Acl
from tests.server.login.conftest import issuer, log_in, set_up
from tests.support.waiting import eventually

DAY_S = 86_400


@pytest.fixture(autouse=True)
def _quick_reports(monkeypatch):
    monkeypatch.setattr(token_uses, "PERIOD_S", 0.002)
    monkeypatch.setattr(token_uses, "PERIODS_PER_HOUR", 2)
    monkeypatch.setattr(upkeep, "PERIOD_S", 3600.0)


async def after_upkeep(acl, steps=3):
    """Let the leader do its duties for some minutes; return the remaining tokens of logins."""
    for _ in range(steps):
        await acl.api.keep_up()
        acl.api.advance(REPORTS_MS / 2000)
    return {row["AccessorID"] for row in await acl.get("GET tokens?authmethod=ci")}


async def test_after_31_days_only_unused_tokens_are_gone(acl):
    await set_up(acl)
    unused, fast, held, remote = [(await log_in(acl))[1] for _ in range(4)]
    await acl.get("PUT auth-method", issuer().method() | {"MaxTokenTTL": "2000h"})
    _, limited = await log_in(acl)
    api, used = acl.api, {each["AccessorID"] for each in (fast, held, remote)}
    api.server.context.authorizer.held_secrets = lambda: [held["SecretID"]]
    table, feed = api.machine.state.logins, api.server.context.feed
    version = feed.version

    async def are_recorded():
        await Acl(api, fast["SecretID"]).get("GET /v1/health/service/web")
        await acl.get(f"PUT {token_uses.USES_PATH}", [remote["AccessorID"]])
        return not any(table.needs_record(each, api.replica.cluster_time_ms()) for each in used)

    index = api.machine.state.index
    for _ in range(30):
        api.advance(DAY_S)
        await eventually(are_recorded)
    assert (feed.version, api.machine.state.index <= index + 90) == (version, True)
    listed = {row["AccessorID"] for row in await acl.get("GET tokens?unused=168h")}
    assert listed == {unused["AccessorID"], limited["AccessorID"]}
    assert await after_upkeep(acl) == used | listed
    api.advance(DAY_S)
    assert await after_upkeep(acl, 1) == used | listed  # late reports may still come
    assert await after_upkeep(acl) == used | {limited["AccessorID"]}


async def test_only_an_agent_reports(acl):
    assert (await Acl(acl.api).ask(f"PUT {token_uses.USES_PATH}", ["*"]))[0] == 403
