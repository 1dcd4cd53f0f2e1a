"""Chaos experiments in a real cluster: every fault ends, whichever process is killed meanwhile.

All kinds of faults act at the same time, each on a service with its own name. The reports of
callers are made here.
"""

import asyncio
import contextlib
import os
import signal
import sys

import aiohttp
import psutil
import pytest

from raftreg.mesh.stats.report import ReportBuffer
from raftreg.mesh.stats.traffic import CodeClass, Key, Sums
from raftreg.mesh.types import Outcome
from tests.e2e import cluster as clusters
from tests.e2e import short_chaos
from tests.e2e.cluster import HTTP_PORT, PATIENT, Member
from tests.e2e.sidecars import SERVICE_PORT, sidecars
from tests.support.waiting import until

PATH = "/v1/mesh/chaos"
SETTINGS = "[chaos]\nenabled = true\nopen = true\n"
REPORT_EVERY_S = 0.5
#: Time limit of a call that may be delayed by a minute.
CALL_S_MAX = 1.0
#: All kinds of faults with their values.
FAULTS = {
    "kill": "",
    "pause": "",
    "delay": "1m",
    "errors": "503",
    "reset": "db",
    "exhaust": "db",
    "maintenance": "",
}
OF_SIDECARS = ("delay", "errors", "reset", "exhaust")
#: Adds its number to a file, and waits.
PROGRAM = "import os, sys, time; print(os.getpid(), file=open(sys.argv[1], 'a')); time.sleep(999)"


class Stage:
    """A service for each kind of fault, with an instance on the agent's host and one elsewhere."""

    def __init__(self, cluster, api, hosts, session, directory):
        self.cluster, self.api, self.hosts, self.session = cluster, api, hosts, session
        (self.agent,) = cluster.agents
        self.ids = dict.fromkeys(FAULTS, "")
        self.ports = {}
        self.runs = {
            name: Member(name, "run", self.agent.address, directory / name)
            for name in ("kill", "pause")
        }
        #: The program that was killed, and the one that was started instead.
        self.killed = self.restarted = 0

    @property
    def server(self):
        """A running server."""
        return next(each for each in self.cluster.servers if each.running)

    async def set_up(self):
        """Configure and start the services."""
        await self.api.put(
            self.server, "/v1/config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True}
        )
        await self.api.put(self.server, f"{PATH}/cluster", {"Enabled": True})
        # Calls that look for the fault must not end it.
        settings = {
            "Chaos": {"Enabled": True, "HealthyMin": 1},
            "Objective": {"ErrorRate": 1, "P99": "1h"},
        }
        for name in (*FAULTS, "db"):
            entry = {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
            entry |= {"MutualTLSMode": "permissive", "Raftreg": settings}
            await self.api.put(self.server, "/v1/config", entry)
            if name != "db":
                other = {"Node": "elsewhere", "Address": "127.0.0.1", "Service": {"Service": name}}
                await self.api.put(self.server, "/v1/catalog/register", other)
        network = self.agent.address.rpartition(".")[0]
        await self.hosts.serve("db", f"{network}.30")
        db = {"Name": "db", "Address": f"{network}.30", "Port": SERVICE_PORT}
        await self.api.put(self.agent, "/v1/agent/service/register", db)
        self.ids["maintenance"] = await self.api.register(self.agent, "maintenance")
        await asyncio.gather(
            *(
                self.hosts.service(
                    self.agent, name, address=f"{network}.{number}", calls="db", brings=True
                )
                for number, name in enumerate(OF_SIDECARS, 31)
            )
        )
        for number, name in enumerate(OF_SIDECARS, 31):
            self.ids[name] = f"{name}-{network}.{number}"
            path = f"/v1/agent/service/{self.ids[name]}-sidecar-proxy"
            self.ports[name] = (await self.api.get(self.agent, path)).json()["Port"]
        for name, run in self.runs.items():
            self.ids[name] = name
            restart = ["--restart"] if name == "kill" else []
            run.flags = [
                *("--http-addr", f"{self.agent.address}:{HTTP_PORT}", "--name", name, *restart),
                *("--", sys.executable, "-c", PROGRAM, str(run.directory / "pids")),
            ]
            run.start(clusters.raftreg("run"))

        async def run_all():
            return all(self.pids(name) for name in self.runs)

        await until("all programs run", run_all)

    def pids(self, name):
        """Return the numbers of all runs of a program."""
        return [int(line) for line in (self.runs[name].directory / "pids").read_text().split()]

    def guard(self):
        """Return the number of the process that guards the pause."""
        (found,) = [
            each.pid
            for each in psutil.Process(self.runs["pause"].pid).children()
            if any("pause_guard" in word for word in each.cmdline())
        ]
        return found

    async def report(self):
        """Report calls to all services, and their calls to `db`, to any server that answers."""
        reports, now_s = ReportBuffer("callers", 0.0), 0.0
        keys = [(("web", name), (name, "db")) for name in FAULTS]
        while True:
            sums = Sums()
            for _ in range(10):
                sums.add(Outcome(status=200, duration_s=0.01), 0)
            rows = [(Key(*key, "", CodeClass.SUCCESSFUL), sums) for pair in keys for key in pair]
            reports.add(rows, (), ())
            now_s += REPORT_EVERY_S
            data = reports.report(now_s, ()).encode()
            for server in self.cluster.servers:
                with contextlib.suppress(OSError):
                    path = "/v1/internal/mesh/report"
                    answer = await self.api.request("PUT", server, path, data=data, limit_s=2.0)
                    if answer.status == 200:
                        break
            await asyncio.sleep(REPORT_EVERY_S)

    # -- faults ----------------------------------------------------------------------------------

    async def begin(self):
        """Start an experiment with each fault, and wait until all of them act."""
        self.killed = self.pids("kill")[-1]
        assert self.restarted in (0, self.killed), "it was killed again"
        for fault, value in FAULTS.items():
            wanted = {"Service": fault, "Fault": fault, "For": "10m", "Value": value}
            wanted["Instance"] = f"{self.agent.name}/{self.ids[fault]}"
            # An attempt that ends with an error may have started it.
            request_id = f"{fault}-{self.killed}/1/1"
            options = {"body": wanted, "headers": {"X-Raftreg-Request-Id": request_id}}

            async def started(options=options):
                return (await self.api.request("PUT", self.server, PATH, **options)).json()

            await until(f"the start of {fault}", started)
        for fault in FAULTS:

            async def acting(fault=fault):
                assert await self.acts(fault), await self.experiments()
                return True

            await until(f"{fault} acts", acting)

    async def ended(self, *faults):
        """Wait until these faults act no longer, and the program that was killed runs again."""
        for fault in faults or FAULTS.keys() - {"kill"}:

            async def over(fault=fault):
                return not await self.acts(fault)

            await until(f"the end of {fault}", over)

        async def restarted():
            self.restarted = self.pids("kill")[-1]
            return psutil.pid_exists(self.restarted)

        await until("the restart of the program", restarted)

    async def closed(self):
        """Wait until all experiments are over; return their reasons."""

        async def found():
            rows = await self.experiments()
            over = all(state == "done" for _, state, _ in rows)
            return {reason for _, _, reason in rows} if over else None

        return await until("the end of all experiments", found)

    async def experiments(self):
        """Return fault, state and reason of the last experiments."""
        rows = (await self.api.get(self.server, PATH)).json()[: len(FAULTS)]
        return [(row["Fault"], row["State"], row["Reason"]) for row in rows]

    async def acts(self, fault):
        """Return whether the instance suffers from a fault."""
        if fault == "kill":
            return not psutil.pid_exists(self.killed)
        if fault == "pause":
            return psutil.Process(self.pids("pause")[-1]).status() == psutil.STATUS_STOPPED
        if fault == "maintenance":
            path = f"/v1/health/service/{fault}?passing&stale"
            rows = (await self.api.get(self.server, path)).json()
            return self.ids[fault] not in {row["Service"]["ID"] for row in rows}
        if fault in ("reset", "exhaust"):
            return (await self.hosts.call(self.ids[fault]))[0] != 200
        url = f"http://{self.hosts.sidecars[self.ids[fault]].address}:{self.ports[fault]}/"
        try:
            async with asyncio.timeout(CALL_S_MAX), self.session.get(url) as answer:
                return answer.status != 200
        except TimeoutError:
            return True


@pytest.fixture
async def stage(new_cluster, api, tmp_path, monkeypatch):
    """Run the services, with callers that report."""
    command = [sys.executable, "-I", short_chaos.__file__]
    monkeypatch.setattr(clusters, "raftreg", lambda *arguments: [*command, *arguments])
    cluster = new_cluster(servers=3, agents=1)
    for member in cluster.members:
        file = tmp_path / f"{member.name}.toml"
        # An election that the test has not planned would end all experiments.
        file.write_text((PATIENT if member.kind == "server" else "") + SETTINGS)
        member.flags += ["--config", str(file)]
    cluster.start()
    await api.settled(cluster)
    async with (
        sidecars(api, tmp_path) as hosts,
        aiohttp.ClientSession() as session,
        asyncio.TaskGroup() as tasks,
    ):
        found = Stage(cluster, api, hosts, session, tmp_path)
        reporting = tasks.create_task(found.report())
        try:
            await found.set_up()
            yield found
        finally:
            await hosts.serve_no_more("db")
            reporting.cancel()
            for run in found.runs.values():
                run.kill()


async def test_every_fault_ends_when_a_process_is_killed(stage):
    """First the leader, then the agent, then sidecars, `raftreg run` and the guard of a pause."""
    await stage.begin()
    stage.cluster.kill([await stage.api.leader(stage.cluster)])
    await stage.ended()
    assert await stage.closed() == {"leader changed"}
    await stage.api.settled(stage.cluster)

    await stage.begin()
    stage.cluster.kill([stage.agent])
    await stage.ended("pause", *OF_SIDECARS)
    await stage.api.put(stage.server, f"{PATH}/stop")
    stage.cluster.start()
    await stage.ended()

    await stage.begin()
    os.kill(stage.guard(), signal.SIGKILL)
    stage.runs["kill"].kill()
    for name in OF_SIDECARS:
        stage.hosts.sidecars[stage.ids[name]].kill()
    await stage.api.put(stage.server, f"{PATH}/stop")
    stage.runs["kill"].start(clusters.raftreg("run"))
    await asyncio.gather(*(stage.hosts.start(stage.ids[name]) for name in OF_SIDECARS))
    await stage.ended()
