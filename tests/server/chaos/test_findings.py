"""Findings about services by the HTTP API."""

import asyncio
import json
import shlex
from urllib.parse import quote

import pytest

from raftreg.runtime.clock import ManualClock
from raftreg.server.mesh.certificates import new_root
from raftreg_cli.output import printable

DAY_S = 86_400.0


def _on_day(api, day):
    """Set the date. The monotonic clock stays, so no lease ends."""
    assert isinstance(api.clock, ManualClock)
    api.clock.jump_wall(day * DAY_S - api.clock.wall())


async def _kinds(api, **params):
    found = await api.json("GET", "/v1/mesh/findings", params=params)
    return {(each["Kind"], each["Service"] or each["Key"]) for each in found["Findings"]}


async def _register(api, node, service, check=None, status="passing"):
    checks = [{"CheckID": f"{node}-up", "ServiceID": service, "Status": status}] if check else []
    await api.register(node, service, Checks=checks)


async def test_weak_services_are_found_and_strong_ones_are_not(api):
    """A service with two checked instances on two hosts has no finding outside of the mesh."""
    await _register(api, "n1", "good", check=True)
    await _register(api, "n2", "good", check=True)
    await _register(api, "n1", "alone", check=True)
    await _register(api, "n1", "blind")
    await _register(api, "n2", "blind")
    await _register(api, "n3", "down", check=True, status="critical")
    assert await _kinds(api) == {
        ("one-instance", "alone"),
        ("no-checks", "blind"),
        ("one-instance", "down"),
    }
    assert await _kinds(api, service="BLIND") == {("no-checks", "blind")}


async def test_the_command_for_settings_keeps_the_entry_and_removes_the_finding(api):
    """It adds what is missing to the present entry."""
    entry = {
        "Kind": "service-defaults",
        "Name": "it's",
        "Protocol": "http",
        "Raftreg": {"Timeouts": {"Request": "0s"}, "Retry": {"RetriesMax": 0}},
    }
    await api.json("PUT", "/v1/config", json=entry)
    await api.register("n1", "it's", Service={"Service": "it's", "Connect": {"Native": True}})
    (found,) = [
        each
        for each in (await api.json("GET", "/v1/mesh/findings"))["Findings"]
        if each["Kind"] == "call-settings"
    ]
    assert "a timeout, retries and an objective" in found["What"]
    words = shlex.split(found["Fix"])
    assert (words[0], words[2:]) == ("echo", ["|", "raftreg", "config", "write", "-"])
    await api.json("PUT", "/v1/config", json=json.loads(words[1]))
    assert ("call-settings", "it's") not in await _kinds(api)
    written = await api.json("GET", "/v1/config/service-defaults/it's")
    assert written["Protocol"] == "http"


@pytest.mark.parametrize("key", ["a\nb", "\x1b[2J'\\", "zero\u200bwidth é", "back\\slash"])
async def test_the_command_for_an_odd_key_survives_a_terminal_and_a_shell(timed, key):
    """Characters that a terminal does not show are escaped."""
    _on_day(timed, 1_000)
    await timed.json("PUT", f"/v1/kv/{quote(key)}", data="1")
    await timed.server.chaos.dates.write(timed.term)
    _on_day(timed, 1_090)
    (found,) = (await timed.json("GET", "/v1/mesh/findings"))["Findings"]
    assert printable(found["Fix"]) == found["Fix"]
    assert await _run(f'raftreg() {{ printf %s "${{@: -1}}"; }}; {found["Fix"]}') == key


@pytest.mark.parametrize("name", ["zero\u200bwidth é", "back\\slash"])
async def test_the_command_for_an_odd_service_survives_a_terminal_and_a_shell(api, name):
    """It writes the entry of this service."""
    await api.register("n1", name, Service={"Service": name, "Connect": {"Native": True}})
    found = (await api.json("GET", "/v1/mesh/findings"))["Findings"]
    (fix,) = [each["Fix"] for each in found if each["Kind"] == "call-settings"]
    assert printable(fix) == fix
    assert json.loads(await _run(f"raftreg() {{ cat; }}; {fix}"))["Name"] == name


async def _run(script):
    """Run a script in bash, and return its output."""
    process = await asyncio.create_subprocess_exec(
        "bash", "-c", script, stdout=asyncio.subprocess.PIPE
    )
    return (await process.communicate())[0].decode()


async def test_old_keys_and_failures_are_found_by_the_dates_of_indexes(timed):
    """Without a date that is old enough the response says so."""
    _on_day(timed, 1_000)
    await timed.json("PUT", "/v1/kv/-old key", data="1")
    await timed.json("PUT", "/v1/kv/renewed", data="1")
    await _register(timed, "n1", "api", check=True, status="critical")
    await timed.server.chaos.dates.write(timed.term)
    found = await timed.json("GET", "/v1/mesh/findings")
    assert set(found["Unknown"]) == {"long-critical", "old-key"}
    await timed.json("PUT", "/v1/kv/renewed", data="2")
    _on_day(timed, 1_007)
    assert ("long-critical", "api") in await _kinds(timed)
    _on_day(timed, 1_090)
    found = await timed.json("GET", "/v1/mesh/findings")
    keys = [each for each in found["Findings"] if each["Kind"] == "old-key"]
    assert [each["Key"] for each in keys] == ["-old key"]
    assert shlex.split(keys[0]["Fix"]) == ["raftreg", "kv", "delete", "--", "-old key"]


async def test_a_registration_without_an_agent_is_removed_from_the_catalog(timed):
    """Nobody else would ever remove it."""
    _on_day(timed, 1_000)
    node_check = {"CheckID": "ping", "Status": "critical"}
    await timed.register("old host", "api", Checks=[node_check])
    await timed.server.chaos.dates.write(timed.term)
    _on_day(timed, 1_007)
    (found,) = [
        each
        for each in (await timed.json("GET", "/v1/mesh/findings"))["Findings"]
        if each["Kind"] == "long-critical"
    ]
    words = ["raftreg", "services", "deregister", "--node=old host", "api"]
    assert shlex.split(found["Fix"]) == words


async def test_an_empty_schedule_is_removed_without_the_other_settings(api):
    """The service may come back."""
    block = {"Chaos": {"Enabled": True, "Schedule": {}}, "Timeouts": {"Request": "5s"}}
    entry = {"Kind": "service-defaults", "Name": "shop", "Raftreg": block}
    await api.json("PUT", "/v1/config", json=entry)
    (found,) = (await api.json("GET", "/v1/mesh/findings"))["Findings"]
    assert found["Kind"] == "empty-schedule"
    await api.json("PUT", "/v1/config", json=json.loads(shlex.split(found["Fix"])[1]))
    assert await _kinds(api) == set()
    written = await api.json("GET", "/v1/config/service-defaults/shop")
    assert written["Raftreg"] == {"Chaos": {"Enabled": True}, "Timeouts": {"Request": "5s"}}


async def test_an_imported_root_that_ends_is_found(api):
    """The registry renews only its own. The command ends the finding."""
    now_s = api.clock.wall()
    await api.json("GET", "/v1/connect/ca/roots")
    assert await _kinds(api) == set()
    imported = new_root("other", now_s=now_s, ttl_s=29 * DAY_S)
    config = {"RootCert": imported.certificate, "PrivateKey": imported.key.value}
    path = "/v1/connect/ca/configuration"
    await api.json("PUT", path, json={"Config": config})
    (found,) = (await api.json("GET", "/v1/mesh/findings"))["Findings"]
    assert found["Kind"] == "root-ends"
    assert found["Fix"] == "raftreg mesh rotate-root"
    await api.json("PUT", path, json={"Rotate": True})
    assert await _kinds(api) == set()


@pytest.mark.parametrize("days", [0, 1])
async def test_an_index_is_dated_once_a_day(timed, days):
    """A second write on the same day changes nothing."""
    _on_day(timed, 1_000)
    await timed.server.chaos.dates.write(timed.term)
    before = timed.machine.state.index
    _on_day(timed, 1_000 + days)
    await timed.server.chaos.dates.write(timed.term)
    assert timed.machine.state.index == before + days


@pytest.mark.parametrize(
    ("protocol", "sidecar", "services"),
    [
        ("grpc", "raftreg proxy", {"api", "web"}),
        ("grpc", "raftreg envoy", set()),
        ("http", "raftreg proxy", set()),
    ],
)
async def test_calls_that_a_sidecar_does_not_see(api, protocol, sidecar, services):
    """The called side needs to see them only for permissions and rate limits."""
    proxy = {
        "DestinationServiceName": "web",
        "Upstreams": [{"DestinationName": "api", "LocalBindPort": 2}],
    }
    row = {"Service": "s", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    checks = [{"CheckID": "c", "ServiceID": "s", "Notes": sidecar}]
    await api.register("n1", "s", Service=row, Checks=checks)
    source = {"Name": "*", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/a"}}]}
    for entry, wanted in (
        ({"Kind": "proxy-defaults", "Config": {"protocol": protocol}}, services - {"web"}),
        ({"Kind": "service-intentions", "Name": "web", "Sources": [source]}, services),
    ):
        await api.json("PUT", "/v1/config", json=entry)
        assert {name for _, name in await _kinds(api, kind="passed-as-tcp")} == wanted
