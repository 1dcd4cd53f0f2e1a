from raftreg.runtime.clock import ManualClock
from raftreg.server.cluster.members import members_of
from raftreg_cli.status.observation import Observation
from raftreg_cli.status.report import lines
from tests.server.conftest import running
from tests.support.waiting import eventually


async def test_a_failing_history_is_a_warning_with_the_name_of_its_server(tmp_path):
    (tmp_path / "history").touch()
    async with running(ManualClock(), tmp_path / "history") as api:
        await eventually(
            lambda: api.server.history.coverage().problem and api.server.cluster.disks._own
        )
        health = await api.json("GET", "/v1/operator/autopilot/health")
    (member,) = members_of(health)
    page = "\n".join(lines(Observation(asked="other", is_server=False, servers=(member,))))
    assert page.startswith("No problem, 1 warning.")
    assert f"History of {member.name}: the history's files can't be used" in page
