"""A host whose lease has ended comes back with the health that its services have now."""

from __future__ import annotations

from pathlib import Path

from raftreg.clock import ManualClock
from raftreg.core import reads
from raftreg.model import Status
from raftreg.schema.service_definition import service_definition
from tests.agent.mesh import running
from tests.agent.registry import agent_of, registry
from tests.support.waiting import eventually


async def test_a_service_that_ended_meanwhile_is_not_offered_for_a_moment(tmp_path: Path) -> None:
    """The registry still has its check as passing; only the lease keeps it out of discovery."""
    clock = ManualClock()
    body = {"Name": "web", "Check": {"TTL": "15s", "Status": "passing"}}
    async with registry() as found:
        folder, catalog = {"data_dir": str(tmp_path)}, found.machine.state.catalog
        async with running(agent_of(found, **folder), clock=clock) as app:
            await app.local.register_service(service_definition(body, node="n1"))
        await eventually(lambda: found.status("n1") is Status.CRITICAL)
        clock.advance(20)
        offered: list[reads.ServiceEntry] = []
        found.machine.on_change(
            lambda *_: offered.extend(reads.health_service(catalog, "web", passing_only=True).value)
        )
        async with running(agent_of(found, **folder, renew_s=60, lease_ttl_s=600), clock=clock):
            await eventually(lambda: found.status("n1") is Status.PASSING)
        assert offered == []
