"""Steps of `raftreg demo --once`: lookups before, during and after a failure of the leader."""

import signal
from collections.abc import Iterable
from functools import partial

import msgspec

from raftreg.client.api import RegistryClient
from raftreg.config import join_host_port
from raftreg.errors import RaftregError
from raftreg.model import SERF_HEALTH, Status
from raftreg.wording import listed
from raftreg_cli.demo.calls import Caller
from raftreg_cli.demo.cluster import Cluster, DemoFailure
from raftreg_cli.demo.datacenters import DatacenterScenario
from raftreg_cli.demo.edge import check_edge
from raftreg_cli.demo.experiments import ChaosScenario
from raftreg_cli.demo.mesh import MeshScenario
from raftreg_cli.demo.plan import SAMPLES, WEB, Host, sample_counts
from raftreg_cli.demo.probe import STALE, Probe, raftreg
from raftreg_cli.demo.report import Report
from raftreg_cli.demo.rollouts import RolloutScenario

START_S_MAX = 60.0
RECOVER_S_MAX = 30.0
#: Number of keys written before the leader is killed, which must all exist afterwards.
KEYS_BEFORE = 50
_ATTEMPT_S = 0.25
_RETRY_S = 0.01


class Scenario:
    """Steps that need servers and agents.

    Args:
        cluster: The running processes.
        probe: Clients of all hosts.
        report: Report for the results.
    """

    def __init__(self, cluster: Cluster, probe: Probe, report: Report) -> None:
        self._cluster = cluster
        self._probe = probe
        self._report = report
        self._plan = cluster.plan

    async def run(self) -> None:
        """Run all steps.

        Raises:
            DemoFailure: A step failed.
        """
        await self._all_healthy()
        await self._write_before()
        await self._check_lookup("a lookup")
        dead = await self._kill_leader()
        await self._all_written_is_there(dead)
        await self._check_lookup("a lookup without that server")
        await self._restart(dead)
        await self._check_lookup("a lookup at the end")

    async def _all_healthy(self) -> None:
        """Wait until all processes work together."""
        await wait_healthy(self._cluster, self._probe, START_S_MAX)
        leader = await self._leader()
        view = await self._probe.view(self._plan.servers)
        counts = ", ".join(f"{len(found)} {name}" for name, found in view.services.items())
        self._report.ok(
            f"three servers and three agents run, {leader.name} leads",
            f"nodes with a live lease: {', '.join(sorted(view.nodes))}",
            f"healthy instances: {counts}",
        )

    async def _write_before(self) -> None:
        """Write the keys whose survival is checked later."""
        client = self._probe.at(self._plan.agents[0])
        for number in range(KEYS_BEFORE):
            await client.kv.put(f"demo/before/{number:02}", str(number).encode())
        self._report.ok(f"{KEYS_BEFORE} keys written through {self._plan.agents[0].name}")

    async def _check_lookup(self, what: str) -> None:
        """Check that CLI, HTTP and DNS give the same result, each at another agent."""
        first, second, third = self._plan.agents
        expected = self._targets(WEB.name)
        by_cli = await self._by_cli(first, WEB.name)
        entries = await self._probe.at(second).health.service(WEB.name, passing=True)
        by_http = {(entry.address, entry.service.port) for entry in entries}
        by_dns = await self._probe.dns_srv(third, WEB.name)
        shown = [
            f"raftreg lookup {WEB.name} at {first.name}: {_targets_text(by_cli)}",
            f"GET /v1/health/service/{WEB.name}?passing at {second.name}: {_targets_text(by_http)}",
            f"SRV {WEB.name}.service.consul at {third.name}: {_targets_text(by_dns)}",
        ]
        if not by_cli == by_http == by_dns == expected:
            raise DemoFailure(
                f"{what} gave different results; expected {_targets_text(expected)}\n"
                + "\n".join(shown)
            )
        self._report.ok(f"{what} by CLI, HTTP and DNS: same result", *shown)

    def _targets(self, service: str) -> set[tuple[str, int]]:
        """Return the expected addresses of a service's instances."""
        return {
            (host.address, host.placed(sample).port)
            for host in self._plan.agents
            for sample in host.samples
            if sample.name == service
        }

    async def _by_cli(self, host: Host, service: str) -> set[tuple[str, int]]:
        out = await raftreg(host, "lookup", service, "--output", "json")
        return {(row["address"], row["port"]) for row in msgspec.json.decode(out)}

    async def _kill_leader(self) -> Host:
        """Kill the leader with SIGKILL and measure the time to the next accepted write."""
        leader = await self._leader()
        survivors = [host for host in self._plan.servers if host is not leader]
        process = self._cluster.servers[leader.name]
        self._cluster.expected_down.add(process.name)
        clock = self._probe.clock
        async with RegistryClient(
            [f"http://{host.http}" for host in survivors], attempt_timeout_s=_ATTEMPT_S
        ) as client:
            await client.status.leader()  # connections are open before the clock starts
            killed_at = clock.monotonic()
            process.signal(signal.SIGKILL)
            await self._probe.until(
                "a write after the leader's death",
                lambda: client.kv.put("demo/after", b"written without the old leader"),
                RECOVER_S_MAX,
                poll_s=_RETRY_S,
            )
            outage_s = clock.monotonic() - killed_at
        await process.wait()
        new = await self._leader(tuple(survivors))
        self._report.figure("leader_killed_to_next_write_s", outage_s)
        self._report.ok(
            f"kill -9 of the leader {leader.name} (pid {process.pid}): "
            f"the next write was accepted after {outage_s:.3f} s, {new.name} leads",
            "(a dead process is detected by its closed connections; a dead host or a network "
            "failure takes an election timeout more)",
        )
        return leader

    async def _all_written_is_there(self, dead: Host) -> None:
        """Check that no acknowledged write is missing after the death of the leader."""
        host = next(server for server in self._plan.servers if server is not dead)
        entries = await self._probe.at(host).kv.list("demo/")
        found = {entry.key for entry in entries}
        wanted = {f"demo/before/{number:02}" for number in range(KEYS_BEFORE)} | {"demo/after"}
        if missing := wanted - found:
            raise DemoFailure(f"acknowledged writes are missing: {listed(sorted(missing))}")
        self._report.ok(f"all {len(wanted)} acknowledged writes exist, read from {host.name}")

    async def _restart(self, dead: Host) -> None:
        """Restart the dead server, and wait until its own state contains the last write."""
        clock = self._probe.clock
        started_at = clock.monotonic()
        self._cluster.expected_down.discard(dead.name)
        await self._cluster.servers[dead.name].start()

        async def caught_up() -> bool | None:
            # A stale read returns the state of this server.
            return await self._probe.impatient(dead).kv.get("demo/after", read=STALE) is not None

        await self._probe.until(
            f"{dead.name} to catch up", caught_up, RECOVER_S_MAX, watch=self._cluster.check
        )
        took_s = clock.monotonic() - started_at
        await wait_healthy(self._cluster, self._probe, RECOVER_S_MAX)
        leader = await self._leader()
        self._report.figure("restart_to_caught_up_s", took_s)
        self._report.ok(
            f"{dead.name} was started again and had caught up after {took_s:.2f} s, "
            f"{leader.name} leads"
        )

    async def _leader(self, hosts: tuple[Host, ...] = ()) -> Host:
        """Wait until one of these servers knows a leader, and return it.

        By default any server may know it.
        """

        async def known() -> Host | None:
            return self._cluster.server_at(await self._probe.leader(hosts or self._plan.servers))

        return await self._probe.until("a leader", known, RECOVER_S_MAX)


async def wait_healthy(cluster: Cluster, probe: Probe, limit_s: float) -> None:
    """Wait until every agent reports all nodes alive and all sample services passing.

    Raises:
        DemoFailure: A process has ended, or the time limit has passed.
    """
    wanted = sample_counts(cluster.plan)

    async def healthy_at(host: Host) -> bool | None:
        client = probe.at(host)
        for name, count in wanted.items():
            if len(await client.health.service(name, passing=True)) != count:
                return None
        checks = await client.health.state(Status.PASSING)
        alive = {check.node for check in checks if check.check_id == SERF_HEALTH}
        return alive == {each.name for each in cluster.plan.hosts}

    for host in cluster.plan.agents:
        await probe.until(
            f"all services to be healthy at {host.name}",
            partial(healthy_at, host),
            limit_s,
            watch=cluster.check,
        )
        await probe.until(
            f"DNS of {host.name} to know all",
            partial(_dns_knows, probe, host, wanted),
            limit_s,
            watch=cluster.check,
        )


async def _dns_knows(probe: Probe, host: Host, wanted: dict[str, int]) -> bool | None:
    """Return True if a host's DNS knows all instances, else None, as `Probe.until` expects."""
    for sample in SAMPLES:
        if len(await probe.dns_srv(host, sample.name)) != wanted[sample.name]:
            return None
    return True


async def run_once(cluster: Cluster, probe: Probe, caller: Caller | None, report: Report) -> bool:
    """Run all steps; return whether they succeeded. The report contains the failure.

    With a second datacenter, only its steps run.

    Args:
        cluster: The running processes.
        probe: Clients of all hosts.
        caller: Client that calls the sample services; None: there is no mesh.
        report: Report for the results.
    """
    looked_at = cluster.servers
    try:
        if caller is not None and cluster.plan.east:
            looked_at = cluster.servers | cluster.sidecars
            await wait_healthy(cluster, probe, START_S_MAX)
            await DatacenterScenario(cluster, probe, caller, report).run()
            return report.finish()
        await Scenario(cluster, probe, report).run()
        if caller is not None:
            looked_at = cluster.sidecars | cluster.edges
            await MeshScenario(cluster, probe, caller, report).run()
            await check_edge(cluster, probe, report)
            await ChaosScenario(cluster, probe, caller, report).run()
            await RolloutScenario(cluster, probe, caller, report).run()
    except RaftregError as error:
        logs = [
            f"--- {process.name}\n{process.log_tail()}"
            for process in looked_at.values()
            if process.log.exists()
        ]
        report.failed(error.message, *logs)
    return report.finish()


def _targets_text(targets: Iterable[tuple[str, int]]) -> str:
    return ", ".join(join_host_port(host, port) for host, port in sorted(targets)) or "nothing"
