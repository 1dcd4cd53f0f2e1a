"""Data that the web page needs beyond Consul's routes."""

from raftreg.core.access.records import Mode
from raftreg.durations import timestamp
from raftreg.model import SERF_HEALTH
from tests.server.access_rig import by, token, turn_on
from tests.server.conftest import Running
from tests.server.expiry.test_restarts import elect_anew, host, is_alive, renew

CALLER = "/v1/internal/ui/caller"


async def test_the_caller_is_told_who_it_is_and_never_refused(api: Running) -> None:
    off = {"AccessControl": "off", "Token": None, "IsTokenKnown": True}
    assert await api.json("GET", CALLER) == off
    for mode in (Mode.AUDIT, Mode.ENFORCE):
        await turn_on(api, mode)
        anonymous = off | {"AccessControl": mode.value}
        assert await api.json("GET", CALLER) == anonymous
        assert await api.json("GET", CALLER, **by("wrong")) == anonymous | {"IsTokenKnown": False}
        secret = await token(api, 'key "a" { policy = "read" }', mode.value)
        found = await api.json("GET", CALLER, **by(secret))
        own = await api.json("GET", "/v1/acl/token/self", **by(secret))
        assert found["Token"] == {"AccessorID": own["AccessorID"], "Name": own["Description"]}


async def test_a_dead_host_has_its_last_contact_if_the_leader_has_seen_it(timed: Running) -> None:
    await host(timed, "earlier")
    await renew(timed, "earlier", ttl_s=5)
    elect_anew(timed)
    await host(timed, "seen")
    await renew(timed, "seen", ttl_s=5)
    then = timestamp(round(timed.clock.wall()) * 1000)
    await timed.advance_until(lambda: not (is_alive(timed, "seen") or is_alive(timed, "earlier")))
    checks = await timed.json("GET", "/v1/health/state/critical")
    assert {row["Node"]: row["Output"] for row in checks if row["CheckID"] == SERF_HEALTH} == {
        "earlier": "Agent not live or unreachable",
        "seen": f"Agent not live or unreachable; last contact {then}",
    }


async def test_changes_of_a_splitter_have_their_shares(api: Running) -> None:
    defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
    await api.json("PUT", "/v1/config", json=defaults)
    for weight in (10, 50):
        splits = [{"Weight": 100 - weight}, {"Weight": weight, "Service": "next"}]
        entry = {"Kind": "service-splitter", "Name": "api", "Splits": splits}
        await api.json("PUT", "/v1/config", json=entry)
    await api.json("DELETE", "/v1/config/service-splitter/api")
    for path in ("versions?name=api", "service-splitter/api/versions"):
        rows = await api.json("GET", f"/v1/mesh/config/{path}")
        assert [row.get("Splits", [None])[-1] for row in rows] == [
            None,
            {"Weight": 50, "Service": "next", "ServiceSubset": ""},
            {"Weight": 10, "Service": "next", "ServiceSubset": ""},
        ]
