"""Measures the memory and disk space of an agent's copy of the catalog."""

import signal
from collections.abc import Sequence

import dns.asyncquery
import dns.message
import dns.reversename
import msgspec

from bench.cluster import Cluster
from bench.failure import BenchFailure
from bench.generator.jobs import Job
from bench.generator.requests import instance
from bench.measurement import Figures, Line, Measurement, RunSettings, side_by_side
from bench.report import Goal, Row
from raftreg.remote.view.saved_view import FILE_NAME

INSTANCES = 15_000
LINES = tuple(
    Line(
        name=f"{what}, to their registered JSON",
        unit="x",
        more_is_better=False,
        goal=Goal(goal),
    )
    for what, goal in (
        (f"memory that {INSTANCES:,} instances and a PTR query add to an agent", 1.2),
        (f"saved view with {INSTANCES:,} instances", 0.35),
    )
)


async def run(settings: RunSettings) -> list[Row]:
    """Measure both sizes once. Consul's agents have no copy."""
    once = Measurement(lines=LINES, turn=_turn, repeats=1, restarts=True)
    return await side_by_side(msgspec.structs.replace(settings, consul=None), [once], agents=1)


async def _turn(servers: Cluster, _number: int) -> Sequence[Figures]:
    """Fill the catalog, look up the last instance, and stop the agent, which saves its view."""
    leader, agent = servers.servers[await servers.leader()], servers.layout.agents[0]
    bodies = [instance(f"svc-{number // 100:04}", number) for number in range(INSTANCES)]
    json_bytes, last = len(msgspec.json.encode(bodies)), bodies[-1]["Service"]
    empty_bytes = servers.rss_bytes(agent.name)
    await servers.load(
        Job(kind="fill-catalog", address=leader.http, connections=1, instances=INSTANCES)
    )
    await servers.until_rows(agent, f"/v1/health/checks/{last['Service']}?cached", 100)
    query = dns.message.make_query(dns.reversename.from_address(last["Address"]), "PTR")
    if not (await dns.asyncquery.udp(query, agent.address, 10.0, agent.dns_port)).answer:
        raise BenchFailure(f"{agent.name} has no PTR record for {last['Address']}")
    added_bytes = servers.rss_bytes(agent.name) - empty_bytes
    servers.processes[agent.name].signal(signal.SIGTERM)
    await servers.processes[agent.name].wait()
    saved_bytes = (servers.layout.directory / agent.name / "data" / FILE_NAME).stat().st_size
    return [
        Figures([size / json_bytes], f"{size / 1e6:.1f} MB") for size in (added_bytes, saved_bytes)
    ]
