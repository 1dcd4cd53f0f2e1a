"""An agent that restarts with the registrations that the registry has only renews its lease."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from raftreg.client.api import RegistryClient
from raftreg.client.http import HttpTransport, Response
from raftreg.client.transport.request import Request
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.core import reads
from raftreg.errors import Forbidden
from raftreg.model import Status
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.runtime.clock import ManualClock
from raftreg.schema.catalog.checks import check_definition
from raftreg.schema.catalog.service_definition import service_definition
from raftreg_agent.app import AgentApp
from raftreg_agent.expiry.lease import RENEW_PATH, RenewalPace
from raftreg_agent.registration.node_claim import ClaimRefused
from raftreg_agent.registration.registrar import SYNC_PATH
from tests.agent.registry import Registry, agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import token, turn_on
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

_WEB = {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}
_CHECK = "service:web"


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[Request]:
    """Record the requests of the agent n1 about its registration."""
    found: list[Request] = []
    send = HttpTransport.send

    async def recorded(transport: HttpTransport, base: str, request: Request) -> Response:
        is_own = request.headers.get("X-Raftreg-Agent") == "n1"
        if is_own and request.path.startswith((RENEW_PATH, SYNC_PATH, "/v1/catalog")):
            found.append(request)
        return await send(transport, base, request)

    monkeypatch.setattr(HttpTransport, "send", recorded)
    return found


@asynccontextmanager
async def renewing(found: Registry, folder: Path, **fields: Any) -> AsyncIterator[AgentApp]:
    """Run the agent n1, from its third renewal on."""
    clock = fields.pop("clock", None)
    settings = agent_of(found, data_dir=str(folder), **{"lease_ttl_s": 600, **fields})
    async with running(settings, clock=clock) as app:
        await eventually(lambda: app.local.lease.renewals_total >= 3)
        yield app


@pytest.mark.parametrize("outputs", [(), ("first",), ("first", "held back")])
async def test_a_restart_sends_only_renewals(
    tmp_path: Path, sent: list[Request], outputs: tuple[str, ...]
) -> None:
    async with registry() as found:
        catalog = found.machine.state.catalog
        async with renewing(found, tmp_path) as app:
            await app.local.requests.register_service(service_definition(_WEB, node="n1"))
            for output in outputs:
                await app.local.requests.set_check_status(_CHECK, Status.PASSING, output)
                await eventually(lambda: catalog.check("n1", _CHECK).output)
                await eventually(lambda: app.local.registrar.quiet)
            await eventually(lambda: app.local.registrar.quiet and catalog.check("n1", _CHECK))
        sent.clear()
        async with renewing(found, tmp_path) as app:
            assert {request.path for request in sent} == {RENEW_PATH}
            assert sent[-1] == replace(sent[-2], progress=sent[-1].progress)
            await app.local.requests.set_check_status(_CHECK, Status.CRITICAL, "")
            assert catalog.check("n1", _CHECK).status is Status.CRITICAL
            (sync,) = (request.body for request in sent if request.path == SYNC_PATH)
            assert not msgspec.msgpack.decode(sync).get("full")


async def test_a_host_whose_lease_has_ended_returns_without_a_sync(tmp_path: Path) -> None:
    async with registry() as found:
        async with renewing(found, tmp_path, lease_ttl_s=1.0) as app:
            await app.local.requests.register_service(service_definition(_WEB, node="n1"))
        await eventually(lambda: found.status("n1") is Status.CRITICAL)
        async with renewing(found, tmp_path) as app:
            assert (found.status("n1"), app.local.registrar.syncs_total) == (Status.PASSING, 0)


@pytest.mark.parametrize(("spent_s", "failed"), [(0.0, True), (2.0, True), (2.0, False)])
def test_agents_do_not_stay_in_phase(spent_s: float, failed: bool) -> None:
    """Neither after a start nor after an outage, and no pause is longer than usual."""
    paces = [RenewalPace(1.0, 0.75, Random(seed)) for seed in range(200)]
    for _ in ("start", "outage"):
        assert {int(10 * pace.pause_s(0.0, failed=False)) for pace in paces} == set(range(10))
        assert {pace.pause_s(0.0, failed=False) for pace in paces} == {1.0}
        assert max(pace.pause_s(spent_s, failed=failed) for pace in paces) <= 1.0


def test_a_large_fleet_backs_off_only_while_its_renewals_keep_failing() -> None:
    paces = [RenewalPace(1.0, 0.75, Random(seed)) for seed in range(200)]

    def longest_s(*, failed: bool, large: bool = True) -> int:
        return round(max(it.pause_s(2.25, failed=failed, is_in_large_fleet=large) for it in paces))

    for _ in range(2):
        assert [longest_s(failed=True) for _ in range(4)] == [0, 4, 8, 8]
        assert longest_s(failed=True, large=False) == 0
        assert [longest_s(failed=False) for _ in range(3)] == [0, 0, 0]


async def test_changed_registrations_are_synced(tmp_path: Path) -> None:
    async with registry() as found:
        async with renewing(found, tmp_path):
            pass
        async with renewing(found, tmp_path, node_meta={"rack": "b"}):
            await eventually(lambda: found.machine.state.catalog.nodes["n1"].meta.get("rack"))


async def test_a_status_that_was_never_sent_keeps_the_service_out(tmp_path: Path) -> None:
    """The agent was cut off when the check failed, so the registry still has it as passing."""
    async with registry() as found:
        async with renewing(found, tmp_path, lease_ttl_s=1.0) as app:
            await app.local.requests.register_service(service_definition(_WEB, node="n1"))
            app.local.state.set_ttl_status(_CHECK, Status.CRITICAL, "", app.local.now())
            app.local.ledger.next_batch(app.local.state)  # lost on its way
            await app.local.stop()
        catalog = found.machine.state.catalog
        await eventually(lambda: found.status("n1") is Status.CRITICAL)
        assert catalog.check("n1", _CHECK).status is Status.PASSING
        offered: list[reads.ServiceEntry] = []
        found.machine.on_change(
            lambda *_: offered.extend(reads.health_service(catalog, "web", passing_only=True).value)
        )
        async with renewing(found, tmp_path):
            await eventually(lambda: found.status("n1") is Status.PASSING)
        assert offered == []


async def test_outdated_statuses_are_sent_before_any_renewal(
    tmp_path: Path, sent: list[Request]
) -> None:
    """A renewal would keep the outdated status in discovery."""
    clock = ManualClock()
    async with registry() as found:
        async with renewing(found, tmp_path, clock=clock) as app:
            await app.local.requests.register_service(service_definition(_WEB, node="n1"))
        clock.advance(7200)
        sent.clear()
        async with renewing(found, tmp_path, clock=clock):
            paths = [request.path for request in sent]
            assert paths.index(SYNC_PATH) < paths.index(RENEW_PATH)


async def test_a_known_host_with_another_datacenter_ends(tmp_path: Path) -> None:
    async with registry() as found:
        async with renewing(found, tmp_path):
            pass
        with pytest.RaisesGroup(ClaimRefused, flatten_subgroups=True):
            async with renewing(found, tmp_path, datacenter="dc2"):
                pass
        assert found.machine.state.catalog.nodes["n1"].datacenter == "dc1"


async def test_an_agent_works_while_its_catalog_is_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It renews, and decides by the saved tables. No check fails for lack of the catalog."""
    alias = check_definition({"Name": "alias", "AliasNode": "s1"})
    loaded, restore = asyncio.Event(), CatalogView.restore_in_slices

    async def slow(view: CatalogView, *args: Any) -> None:
        await loaded.wait()
        await restore(view, *args)

    monkeypatch.setattr(CatalogView, "restore_in_slices", slow)
    async with registry(acl=AccessSettings(enabled=True, enforce=False)) as found:
        await turn_on(found)
        rules = 'node_prefix "" { policy = "write" } service_prefix "" { policy = "read" }'
        secret = await token(found, rules)
        acl = AccessSettings(tokens=AclTokens(agent=secret))
        async with renewing(found, tmp_path, acl=acl) as app:
            await app.local.requests.register_check(alias)
            health = app.local.state.checks["alias"].machine
            await eventually(lambda: health.status is Status.PASSING)
        async with renewing(found, tmp_path, acl=acl) as app:
            body = {"Name": "new", "TTL": "1h"}
            async with RegistryClient([app.http_address], token="") as anonymous:
                with pytest.raises(Forbidden):
                    await anonymous.request("PUT", "/v1/agent/check/register", json=body)
            async with RegistryClient([app.http_address], token=secret) as client:
                await client.request("PUT", "/v1/agent/check/register", json=body)
            assert app.local.state.checks["alias"].machine.status is Status.PASSING
            assert not app.view.catalog.nodes
            loaded.set()
            await eventually(lambda: app.view.catalog.check("n1", "new"))
            assert app.view.resets_total == 1
