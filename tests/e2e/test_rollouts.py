"""Rollouts in real clusters, with the reports of an agent that are made here."""

import asyncio
import contextlib

from raftreg.mesh.stats.report import ReportBuffer
from tests.e2e.test_mixed_versions import same_state
from tests.mesh.rollout.leg_rows import new, old
from tests.released.versions import LATEST
from tests.support.waiting import until

V2 = 'Service.Meta.version == "v2"'
LIMITS = {"StepMin": "1s", "WarmUp": "0s"}
EVERY_S = 0.2


class Rollout:
    """A rollout of v2 of a service, and its callers."""

    def __init__(self, api, cluster, service):
        self.api = api
        self.cluster = cluster
        self.service = service
        self.path = f"/v1/mesh/rollouts/{service}"
        self.bad = 0

    async def start(self, server, **given):
        """Register an instance of each version, and start the rollout."""
        entry = {"Kind": "service-defaults", "Name": self.service, "Protocol": "http"}
        await self.api.put(server, "/v1/config", entry)
        for number in (1, 2):
            instance = {
                "Service": self.service,
                "ID": f"{self.service}-{number}",
                "Meta": {"version": f"v{number}"},
            }
            host = {"Node": f"rollout-{number}", "Address": "127.0.0.1", "Service": instance}
            await self.api.put(server, "/v1/catalog/register", host)
        body = {"New": "v2", "Filter": V2, "Limits": LIMITS, **given}
        found = await self.api.put(server, self.path, body)
        assert found.status == 200, found

    async def _report(self):
        reports = ReportBuffer(self.service, 0.0)
        names = {"service": self.service}
        while True:
            report = reports.report(1.0, ())
            rows = (old(80, **names), new(20, bad=self.bad, **names))
            data = type(report)(reporter=report.reporter, traffic=report.traffic, legs=rows)
            for server in self.cluster.servers:
                with contextlib.suppress(OSError):
                    path = "/v1/internal/mesh/report"
                    found = await self.api.request("PUT", server, path, data=data.encode())
                    if found.status == 200:
                        break
            await asyncio.sleep(EVERY_S)

    @contextlib.asynccontextmanager
    async def calls(self):
        """Report calls to both versions, to any server that answers."""
        async with asyncio.TaskGroup() as tasks:
            reporter = tasks.create_task(self._report())
            yield
            reporter.cancel()

    async def reaches(self, server, **wanted):
        """Wait until the rollout has these fields."""

        async def found():
            answer = await self.api.get(server, f"{self.path}?stale")
            return answer.status == 200 and answer.json().items() >= wanted.items()

        await until(f"{wanted} of {self.service}", found)


async def test_a_leader_killed_at_each_step_changes_nothing(cluster, api):
    rollout = Rollout(api, cluster, "e2e-steps")
    await rollout.start(cluster.servers[0], Steps=[10, 50, 100])
    for wanted in ({"Share": 50, "State": "judging"}, {"Share": 100, "State": "watching"}):
        leader = await api.leader(cluster)
        async with rollout.calls():
            cluster.kill([leader])
            await rollout.reaches(cluster.others(leader)[0], **wanted)
        cluster.start([leader])
    await api.put(cluster.others(leader)[0], f"{rollout.path}/undo")
    await rollout.reaches(leader, Share=0, State="undone")


async def test_a_cluster_with_a_released_server_comes_to_the_same_state(new_cluster, api, tmp_path):
    cluster = new_cluster(servers=3)
    older, *newer = cluster.servers
    older.sources = LATEST.sources()
    cluster.start()
    await api.settled(cluster)
    rollout = Rollout(api, cluster, "e2e-mixed")
    await rollout.start(newer[0], Steps=[10, 50, 100])
    async with rollout.calls():
        await rollout.reaches(newer[0], Share=50, State="judging")
        rollout.bad = 10
        await rollout.reaches(newer[1], Share=0, State="undone")
    await same_state(api, cluster)
