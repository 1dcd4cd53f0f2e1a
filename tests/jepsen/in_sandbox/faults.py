"""Builds an environment in a sandbox and injects every fault of the network once.

`… faults LOGS` writes one JSON object to standard output: the properties of the environment, and
for each fault whether it is proved to have taken effect.
"""

import asyncio
import socket
import sys
from pathlib import Path
from random import Random
from typing import Any

import msgspec

from jepsen_like.environment.build import LocalEnvironment, Settings, build
from jepsen_like.environment.hosts import DNS_PORT
from jepsen_like.nemeses.network import FAULTS, NetworkFault, PartitionFlapping, UniformFault
from tests.support.waiting import until

BODY_BYTES = 8000  #: several times the burst of a link with little bandwidth


async def main(logs: Path) -> dict[str, Any]:
    """Run a small cluster; hold each fault until the switch has counted it."""
    async with build(Settings(servers=3, agents=1, spares=1, logs=logs, disk=True)) as environment:
        leader = await environment.leader()
        assert leader is not None
        first = environment.servers[0]
        found: dict[str, Any] = {
            "leader": leader.name,
            "data": sorted(path.name for path in first.data_dir.iterdir()),
            "writes": 0 if first.disk is None else (await first.disk.counts())["writes"],
            "dns": await asyncio.to_thread(answers_dns, environment.host("a1").address),
            "acted": {
                kind.name: await acted(kind, environment) for kind in FAULTS if not kind.mesh
            },
        }
        found["leader_after"] = (await environment.leader(20.0)) is not None
        return found


async def acted(kind: Any, environment: LocalEnvironment) -> bool:
    """Inject a fault, hold it and heal it; return whether it took effect."""
    fault: NetworkFault = kind()
    network = environment.network
    assert network is not None
    # A ring of three servers cuts only one pair, which may be silent until an election.
    await fault.inject(environment, Random(3))
    start = await network.counts()

    async def counted() -> bool:
        # The heartbeats of an idle cluster fit through any bandwidth.
        if isinstance(fault, UniformFault):
            await environment.ask(environment.servers[0], "/v1/kv/load", "PUT", "x" * BODY_BYTES)
        counts = await network.counts()
        fields = {fault.counter} | ({"passed"} if isinstance(fault, PartitionFlapping) else set())
        return all(
            any(getattr(counts[pair], field) > getattr(start[pair], field) for pair in fault.rules)
            for field in fields
        )

    await until(f"{fault.name} is counted", counted)
    return (await fault.heal(environment)).acted


def answers_dns(address: str) -> bool:
    """Query the root, which every DNS server can answer (RFC 1035, section 4.1)."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(10.0)
        sock.sendto(bytes.fromhex("1234010000010000000000000000020001"), (address, DNS_PORT))
        return sock.recv(4096)[:2] == b"\x12\x34"


if __name__ == "__main__":
    sys.stdout.buffer.write(msgspec.json.encode(asyncio.run(main(Path(sys.argv[1])))))
