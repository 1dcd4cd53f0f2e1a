"""A host whose lease has ended comes back with the health that its services have now."""

from pathlib import Path

import pytest

from raftreg.client.retry import Backoff
from raftreg.core import reads
from raftreg.errors import Unreachable
from raftreg.model import Status
from raftreg.runtime.clock import ManualClock
from raftreg.schema.catalog.service_definition import service_definition
from raftreg_agent.registration import registrar
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_a_service_that_ended_meanwhile_is_not_offered_for_a_moment(tmp_path: Path) -> None:
    """The registry still has its check as passing; only the lease keeps it out of discovery."""
    clock = ManualClock()
    body = {"Name": "web", "Check": {"TTL": "15s", "Status": "passing"}}
    async with registry(lease_ttl_s=1.0) as found:
        folder, catalog = {"data_dir": str(tmp_path)}, found.machine.state.catalog
        async with running(agent_of(found, lease_ttl_s=1.0, **folder), clock=clock) as app:
            await app.local.requests.register_service(service_definition(body, node="n1"))
        await eventually(lambda: found.status("n1") is Status.CRITICAL)
        clock.advance(20)
        offered: list[reads.ServiceEntry] = []
        found.machine.on_change(
            lambda *_: offered.extend(reads.health_service(catalog, "web", passing_only=True).value)
        )
        async with running(agent_of(found, **folder, renew_s=60, lease_ttl_s=600), clock=clock):
            await eventually(lambda: found.status("n1") is Status.PASSING)
        assert offered == []


async def test_nor_is_one_that_ended_during_a_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renewals get through again while the sync still waits after its failures."""
    monkeypatch.setattr(registrar, "BACKOFF", Backoff(first_s=3600, max_s=3600))
    body = {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}

    async def unreachable(*_: object, **__: object) -> None:
        raise Unreachable("cut off")

    async with registry(lease_ttl_s=1.0) as found, running(agent_of(found, lease_ttl_s=1.0)) as app:
        catalog = found.machine.state.catalog
        await app.local.requests.register_service(service_definition(body, node="n1"))
        with monkeypatch.context() as cut:
            for client in (app.connections.sync, app.connections.lease):
                cut.setattr(client, "request", unreachable)
            await eventually(lambda: found.status("n1") is Status.CRITICAL)
            await app.local.requests.set_check_status("service:web", Status.CRITICAL, "")
            await eventually(
                lambda: app.local.registrar.failures_total and not app.local.lease.held
            )
            offered: list[reads.ServiceEntry] = []
            found.machine.on_change(
                lambda *_: offered.extend(
                    reads.health_service(catalog, "web", passing_only=True).value
                )
            )
        await eventually(lambda: found.status("n1") is Status.PASSING)
        assert offered == []
