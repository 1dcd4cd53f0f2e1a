"""Limits at an agent and at `internal/node-sync`, and registrations from before a limit."""

import json
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from raftreg.core.limits import row_limits
from raftreg.core.limits import rules as limits
from raftreg.errors import ConfigurationError
from raftreg.model import Status
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running

pytestmark = pytest.mark.usefixtures("virtual_time")

REGISTER = "/v1/agent/service/register"
LARGE = "x" * 100_000
TTL = {"TTL": "1h"}


async def put(address: str, path: str, body: Any = None) -> tuple[int, str]:
    """Return status and text of the response to a PUT."""
    async with (
        aiohttp.ClientSession(f"http://{address}") as session,
        session.put(path, json=body) as response,
    ):
        return response.status, await response.text()


async def test_an_agent_refuses_at_once_and_keeps_nothing() -> None:
    full = [TTL] * limits.OWN_CHECKS_MAX
    named = [{"CheckID": f"c{number}", **TTL} for number in range(limits.OWN_CHECKS_MAX)]
    async with registry() as found, running(agent_of(found)) as app:
        for fields, text in (
            ({"Tags": [LARGE]}, "bytes in the tags of an instance: 100000"),
            ({"Checks": [*full, TTL]}, "checks of an instance: 257"),
            ({"Check": {"Notes": LARGE, **TTL}}, "notes of a check"),
            ({"Connect": {"SidecarService": {"Tags": [LARGE]}}}, "tags of an instance"),
        ):
            status, said = await put(app.http_address, REGISTER, {"Name": "web", **fields})
            assert (status, text in said) == (413, True), said
        assert not app.local.state.services
        assert (await put(app.http_address, REGISTER, {"Name": "web", "Checks": full}))[0] == 200
        more = {"Name": "more", "ServiceID": "web", **TTL}
        assert (await put(app.http_address, "/v1/agent/check/register", more))[0] == 413
        replacing = REGISTER + "?replace-existing-checks"
        assert (await put(app.http_address, replacing, {"Name": "web", "Checks": named}))[0] == 200
        assert found.machine.state.catalog.check("n1", "c255") is not None


async def test_a_reload_refuses_a_large_definition(tmp_path: Path) -> None:
    async with registry() as found, running(agent_of(found, config_dir=str(tmp_path))) as app:
        (tmp_path / "web.json").write_text(json.dumps({"service": {"name": "w", "tags": [LARGE]}}))
        with pytest.raises(ConfigurationError, match="service 'w': too many bytes in the tags"):
            await app.local.reload()


@pytest.mark.parametrize("stored_bytes", [0, 90_000, 100_000], ids=["missing", "smaller", "equal"])
async def test_a_registration_from_before_a_limit_does_not_stop_the_sync_of_its_host(
    stored_bytes: int, tmp_path: Path, eventually: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The registry keeps the version that it has, and the agent does not repeat its full sync."""
    services = [{"name": "web", "tags": [LARGE], "check": TTL}, {"name": "db", "check": TTL}]
    (tmp_path / "all.json").write_text(json.dumps({"services": services}))
    async with registry() as found:
        catalog = found.machine.state.catalog
        if stored_bytes:
            with monkeypatch.context() as before_the_limit:
                before_the_limit.setattr(limits, "row_refusal", lambda *_: None)
                web = {"Service": "web", "Tags": [LARGE[:stored_bytes]]}
                body = {"Node": "n1", "Address": "127.0.0.1", "Service": web}
                assert (await put(found.address, "/v1/catalog/register", body))[0] == 200
        async with running(agent_of(found, config_dir=str(tmp_path))) as app:
            local = app.local
            await eventually(lambda: catalog.check("n1", "service:db") and local.registrar.quiet)
            syncs, renewals = local.registrar.syncs_total, local.lease.renewals_total
            await eventually(lambda: local.lease.renewals_total >= renewals + 3)
            assert local.registrar.syncs_total == syncs
            held = catalog.service("n1", "web")
            assert (len(held.tags[0]) if held else 0) == stored_bytes
            assert ("service web" in local.ledger.refused) is (stored_bytes < len(LARGE))
            for name in ("db", "web") if stored_bytes else ("db",):
                await put(app.http_address, f"/v1/agent/check/pass/service:{name}")
                check = catalog.check("n1", f"service:{name}")
                assert check is not None
                assert check.status is Status.PASSING


async def test_a_sync_takes_nothing_that_the_catalog_refuses() -> None:
    pairs = {f"k{number}": "v" for number in range(100)}
    node = {"name": "n1", "address": "10.0.0.1"}
    async with registry() as found:
        for row, given in (
            ({"name": LARGE}, {"Service": LARGE}),
            ({"name": "a\0b"}, {"Service": "a\0b"}),
            ({"port": 999_999}, {"Port": 999_999}),
            ({"meta": pairs}, {"Meta": pairs}),
            ({"meta": {"a b": ""}}, {"Meta": {"a b": ""}}),
            ({"weights": {"passing": -1}}, {"Weights": {"Passing": -1}}),
            ({"tags": ["t"] * (row_limits.TAGS_MAX + 1)}, {"Tags": ["t"] * 1025}),
            ({"kind": "connect-proxy"}, {"Kind": "connect-proxy"}),
            ({"proxy": {"Upstreams": 5}}, {"Proxy": {"Upstreams": 5}}),
        ):
            services = [{"node": "n1", "id": "web", "name": "web", **row}]
            sync = {"type": "node-sync", "node": node, "services": services}
            status, _ = await put(found.address, "/v1/internal/node-sync", sync)
            body = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web", **given}}
            assert status == (await put(found.address, "/v1/catalog/register", body))[0], row
            assert status in (400, 413)
        assert "n1" not in found.machine.state.catalog.nodes
