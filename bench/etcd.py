"""Runs three members of etcd with its defaults, as a peer for writes and reads of keys."""

from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from bench import binaries
from bench.cluster import Cluster
from bench.failure import BenchFailure
from bench.generator.jobs import DnsJob, Job, Tally
from raftreg_cli.demo.plan import Host, Plan


class Etcd:
    """An etcd binary.

    Args:
        binary: Its path.
        version: First line of `etcd --version`, such as "etcd Version: 3.4.23".
    """

    def __init__(self, binary: Path, version: str) -> None:
        self._binary = binary
        self.name = version.replace(" Version:", "")

    def write_files(self, layout: Plan) -> None:
        """Write nothing, since flags hold all settings."""

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line of a member. It sets only names, addresses and the directory."""
        members = ",".join(f"{server.name}=http://{server.raft}" for server in layout.servers)
        return [
            str(self._binary),
            f"--name={host.name}",
            f"--data-dir={layout.directory / host.name / 'data'}",
            f"--listen-client-urls=http://{host.http}",
            f"--advertise-client-urls=http://{host.http}",
            f"--listen-peer-urls=http://{host.raft}",
            f"--initial-advertise-peer-urls=http://{host.raft}",
            f"--initial-cluster={members}",
        ]

    def agent_command(self, layout: Plan, host: Host) -> list[str]:
        """Raise `BenchFailure`, since etcd has no agents."""
        del layout, host
        raise BenchFailure("etcd has no agents")


class EtcdCluster(Cluster):
    """A cluster of etcd. Loads use gRPC; other requests use its JSON gateway."""

    async def answers(self, host: Host) -> bool:
        """Return True if a member answers a linearizable read."""
        return "header" in await self.call(host, "kv/range", {"key": "AA=="})

    async def leader_address(self, host: Host) -> str:
        """Return the IP address of a member if it is the leader; else ""."""
        status = await self.call(host, "maintenance/status", {})
        leads = "leader" in status and status["leader"] == status["header"]["member_id"]
        return host.address if leads else ""

    async def load(self, job: Job | DnsJob) -> Tally:
        """Send a load as gRPC calls; see `Cluster.load`."""
        return await super().load(msgspec.structs.replace(job, etcd=True))

    async def call(self, host: Host, method: str, request: dict[str, object]) -> dict[str, Any]:
        """Return the response of the JSON gateway; {} if the call fails."""
        url, timeout = f"http://{host.http}/v3/{method}", aiohttp.ClientTimeout(total=2.0)
        try:
            async with self.session.post(url, json=request, timeout=timeout) as answer:
                return dict(await answer.json()) if answer.status == 200 else {}
        except aiohttp.ClientError, TimeoutError:
            return {}


def find(wanted: Path | None) -> Etcd:
    """Return the etcd to compare with; see `binaries.find`."""
    return Etcd(*binaries.find(wanted, "etcd", "--version"))
