"""A check that flaps is damped, so that its service does not come and go."""

import itertools

import pytest

from raftreg.client import RegistryClient
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.e2e.targets import target
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")


async def probed(healthy, **fields):
    """Probe a service 14 times. Return the statuses in the catalog and the outputs at the agent."""
    statuses, outputs = [], set()
    async with (
        target() as service,
        registry() as found,
        running(agent_of(found)) as app,
        RegistryClient(app.http_address) as client,
    ):
        service.answers(healthy)
        check = {"CheckID": "c", "HTTP": service.url, "Interval": "1s", "Status": "passing"}
        await client.agent.register_service({"Name": "web", "Check": check | fields})

        async def is_done():
            if row := found.machine.state.catalog.check("n1", "c"):
                statuses.append(row.status.value)
            outputs.add((await client.agent.checks())["c"].output)
            return service.probes >= 14

        await eventually(is_done)
    return [status for status, _ in itertools.groupby(statuses)], outputs


async def test_a_flapping_check_is_held_critical():
    """The fifth fall within a minute is over the limit of four."""
    statuses, outputs = await probed(lambda number: number % 2 == 0)
    assert statuses == ["passing", "critical"] * 5
    assert any("flapping: held critical" in output for output in outputs)


async def test_thresholds_keep_single_failures_from_discovery():
    statuses, _ = await probed(lambda number: number % 3 != 1, FailuresBeforeCritical=3)
    assert statuses == ["passing"]
