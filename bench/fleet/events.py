"""The events that a fleet is measured in. Each begins with a whole fleet, and leaves one."""

import asyncio
import os
import resource
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from bench.children import run_module
from bench.fleet.fleet import WHOLE_S_MAX, Fleet, Shape, running_fleet
from bench.fleet.flood import Flood
from bench.fleet.hosts import name_of
from bench.fleet.network import CLOCK
from bench.fleet.orders import Order
from bench.fleet.outcome import Meter, Outcome, delay_s
from bench.fleet.renewals import RENEW_S, TTL_S
from bench.fleet.secured import token_file
from bench.fleet.traffic import WATCHED_PATH
from bench.issuer import RULE, Issuer
from bench.systems import Raftreg
from raftreg_agent.mesh.reports import FORWARD_S

CHANGES_PER_S: Final = 100
LOGINS_PER_S: Final = 100
OVERLOAD_FACTOR: Final = 10
COPIES: Final = 20
#: Duration of a steady load, and of a fault, in seconds.
LOAD_S: Final = 10.0
FAULT_S: Final = 30.0
_CALIBRATION_S: Final = 3.0
_CALIBRATION_CLIENTS: Final = 96
_FLOOD_CLIENTS: Final = 12_000
_LOOK_S: Final = 0.05

#: Gets the fleet, a meter that has begun, and a factor for its durations. Ends the meter.
Event = Callable[[Fleet, Meter, float], Awaitable[None]]


async def measure_all(
    shape: Shape,
    events: Sequence[str],
    scale: float,
    parent: Path | None,
    say: Callable[[str], None],
) -> AsyncIterator[Outcome]:
    """Set up a fleet, let events happen to it one after the other, and yield their outcomes.

    Args:
        shape: What the fleet consists of.
        events: Names in `EVENTS`.
        scale: Factor for `LOAD_S` and `FAULT_S`.
        parent: See `cluster`.
        say: Prints the progress, and the servers' logs after an error or a false death.

    Raises:
        RaftregError: The fleet can't be set up, or does not recover from an event.
    """
    async with running_fleet(shape, parent, say) as fleet:
        for event in events:
            try:
                await fleet.settle()
                say(event)
                meter = Meter(fleet, event)
                await meter.begin()
                await EVENTS[event](fleet, meter, scale)
            except Exception:
                say(fleet.servers.log_tails())
                raise
            if meter.outcome.false_deaths:
                say(fleet.servers.log_tails())
            yield meter.outcome


async def _recover(fleet: Fleet, meter: Meter, since_s: float) -> None:
    """Wait until the fleet is whole, and for the deaths that the event may still cause."""
    meter.outcome.figures["whole_s"] = await fleet.until_whole(since_s)
    await asyncio.sleep(TTL_S + RENEW_S)


async def _idle(fleet: Fleet, meter: Meter, scale: float) -> None:
    await asyncio.sleep(LOAD_S * scale)
    await meter.end()


async def _kill_leader(fleet: Fleet, meter: Meter, _: float) -> None:
    """Kill the leader, and start it again when the fleet is whole without it."""
    leader = await fleet.servers.leader()
    await meter.kill([leader])
    await _recover(fleet, meter, CLOCK.monotonic())
    await fleet.servers.start([leader])
    await fleet.servers.until_answers(leader, WHOLE_S_MAX)
    await meter.end()


async def _restart_servers(fleet: Fleet, meter: Meter, _: float) -> None:
    names = list(fleet.servers.servers)
    await meter.kill(names)
    killed_s = CLOCK.monotonic()
    await fleet.servers.start(names)
    await _recover(fleet, meter, killed_s)
    await meter.end()


async def _restart_agents(fleet: Fleet, meter: Meter, _: float) -> None:
    await fleet.order(Order("prepare"))
    await meter.begin()
    await fleet.order(Order("restart", seconds=1.0))
    await _recover(fleet, meter, meter.began_s)
    await meter.end()


async def _copy(fleet: Fleet, meter: Meter, _: float) -> None:
    """Restart some agents without their saved views, so that each needs a whole copy."""
    copies = min(COPIES, fleet.shape.agents)
    await fleet.order(Order("prepare", last=copies))
    await fleet.order(Order("replace"))
    whole_s = await fleet.until_whole(meter.began_s)
    report = await meter.end()
    meter.outcome.figures |= {
        "copies_per_s": copies / whole_s,
        "copy_mb": report.counts["view_bytes"] / copies / 1e6,
    }


async def _change(fleet: Fleet, meter: Meter, scale: float) -> None:
    per_s = CHANGES_PER_S / fleet.shape.workers
    await fleet.order(Order("change", per_s=per_s, seconds=LOAD_S * scale))
    await meter.end()  # the CPU time is that under load
    await fleet.until_whole(CLOCK.monotonic())
    await fleet.until_whole(CLOCK.monotonic())  # a beat after the last sync
    report = await fleet.order(Order("report"))
    expected = report.counts["changes"] * fleet.shape.agents
    sent_mb = report.counts["view_bytes"] / len(fleet.servers.servers) / 1e6
    meter.outcome.figures |= {
        "p50_s": delay_s(report.delays, 0.5, expected),
        "p99_s": delay_s(report.delays, 0.99, expected),
        "arrived": sum(report.delays.values()) / expected,
        "server_mb_per_s": sent_mb / meter.outcome.seconds,
    }
    meter.count_faults(report)


async def _log_in(fleet: Fleet, meter: Meter, scale: float) -> None:
    """Send logins at a steady rate. Every agent gets every new token."""
    issuer, request = Issuer(), fleet.client.request
    await request("PUT", "/v1/acl/auth-method", json=issuer.method())
    await request("PUT", "/v1/acl/binding-rule", json=RULE)

    async def log_in(number: int) -> float:
        await asyncio.sleep(number / LOGINS_PER_S)
        body, began_s = issuer.login(), CLOCK.monotonic()
        await request("POST", "/v1/acl/login", json=body)
        return CLOCK.monotonic() - began_s

    taken_s = await asyncio.gather(*map(log_in, range(round(LOGINS_PER_S * FAULT_S * scale))))
    meter.outcome.figures["p99_s"] = sorted(taken_s)[len(taken_s) * 99 // 100]
    await _recover(fleet, meter, CLOCK.monotonic())
    await meter.end()
    await request("DELETE", "/v1/acl/auth-method/ci")


async def _lose(share: float, fleet: Fleet, meter: Meter, _: float) -> None:
    """Let a share of the hosts lose power, at least one, and return when all are seen dead."""
    count = max(1, round(share * fleet.shape.agents))
    names = meter.killed = set(map(name_of, range(count)))
    await fleet.order(Order("silence", last=count))
    deaths = fleet.observer.deaths
    while not names <= deaths.keys() and CLOCK.monotonic() - meter.began_s < WHOLE_S_MAX:  # noqa: ASYNC110
        await asyncio.sleep(_LOOK_S)
    last_s = max(deaths.get(name, CLOCK.monotonic()) for name in names)
    meter.outcome.figures["gone_s"] = last_s - meter.began_s
    await _resume(fleet, meter, count)


async def _cut(fleet: Fleet, meter: Meter, scale: float) -> None:
    """Cut all hosts off from the servers, and note what `raftreg status` says meanwhile."""
    await fleet.order(Order("silence"))
    await asyncio.sleep(FAULT_S * scale / 2)
    status, _ = await asyncio.gather(_status(fleet), asyncio.sleep(FAULT_S * scale / 2))
    meter.outcome.note = status
    await _resume(fleet, meter, fleet.shape.agents)


async def _resume(fleet: Fleet, meter: Meter, count: int) -> None:
    resumed_s = CLOCK.monotonic()
    await fleet.order(Order("resume", last=count, seconds=RENEW_S))
    await _recover(fleet, meter, resumed_s)
    await meter.end()


async def _status(fleet: Fleet) -> str:
    """Return what `raftreg status` says above its warnings, in one line."""
    address = fleet.servers.layout.servers[0].http
    process = await asyncio.create_subprocess_exec(
        *(fleet.shape.servers or Raftreg()).python,
        *("-m", "raftreg_cli.main", "status"),
        env=os.environ | {"RAFTREG_HTTP_ADDR": address, "RAFTREG_HTTP_TOKEN": fleet.secret},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await process.communicate()
    return " ".join(output.decode().partition("Warnings")[0].split())


async def _overload(keys: int, fleet: Fleet, meter: Meter, scale: float) -> None:
    """Find out how many writes of some keys the servers carry, and offer them a multiple."""
    flood = Flood(
        addresses=[host.http for host in fleet.servers.layout.servers],
        token_file=str(token_file(fleet.servers.layout)),
        keys=keys,
        clients=_CALIBRATION_CLIENTS,
        per_s=1e6,
        seconds=_CALIBRATION_S,
    )
    send = partial(run_module, "bench.fleet.flood", result=dict[str, int])
    carried = max((await send(flood)).get("200", 0), 1) / flood.seconds
    clients = min(_FLOOD_CLIENTS, resource.getrlimit(resource.RLIMIT_NOFILE)[0] * 3 // 4)
    flood = msgspec.structs.replace(
        flood, clients=clients, per_s=OVERLOAD_FACTOR * carried, seconds=FAULT_S * scale
    )
    counts = await send(flood)
    meter.outcome.figures |= {
        "carried_per_s": round(carried),
        "factor": counts.pop("sent") / flood.seconds / carried,
        **{f"got_{result}": count for result, count in sorted(counts.items())},
    }
    await _recover(fleet, meter, CLOCK.monotonic())
    await meter.end()


async def _report(fleet: Fleet, meter: Meter, scale: float) -> None:
    await fleet.order(Order("send_reports"))
    await asyncio.sleep(2 * FORWARD_S)  # the first reports come after a pause
    await meter.begin()
    await asyncio.sleep(LOAD_S * scale)
    counts = (await meter.end()).counts
    meter.outcome.figures |= {
        "reports_per_s": counts.get("reports", 0) / meter.outcome.seconds,
        "failed": counts.get("reports_failed", 0),
    }


async def _hold_queries(fleet: Fleet, meter: Meter) -> None:
    """Begin a blocking query on each host, and then begin to measure."""
    await fleet.client.request("PUT", WATCHED_PATH, data=b"0")
    await fleet.order(Order("watch", seconds=fleet.shape.agents / 1000))
    await _until_count(fleet, "watching")
    await fleet.until_whole(CLOCK.monotonic())
    await meter.begin()


async def _until_count(fleet: Fleet, name: str) -> None:
    """Wait until all agents are in a count, at most for `WHOLE_S_MAX`."""
    until_s = CLOCK.monotonic() + WHOLE_S_MAX
    while CLOCK.monotonic() < until_s:
        if (await fleet.order(Order("count", last=0))).counts.get(name, 0) >= fleet.shape.agents:
            return
        await asyncio.sleep(RENEW_S / 4)


async def _wait(fleet: Fleet, meter: Meter, scale: float) -> None:
    await _hold_queries(fleet, meter)
    await _idle(fleet, meter, scale)


async def _wake(fleet: Fleet, meter: Meter, _: float) -> None:
    await _hold_queries(fleet, meter)
    await fleet.client.request("PUT", WATCHED_PATH, data=str(CLOCK.monotonic()).encode())
    await _until_count(fleet, "woken")
    await asyncio.sleep(TTL_S + RENEW_S)
    report = await meter.end()
    for name, share in (("p50_s", 0.5), ("p99_s", 0.99)):
        meter.outcome.figures[name] = delay_s(report.delays, share, fleet.shape.agents)


EVENTS: Final[dict[str, Event]] = {
    "idle": _idle,
    "changes": _change,
    "logins": _log_in,
    "host-dies": partial(_lose, 0.0),
    "tenth-dies": partial(_lose, 0.1),
    "leader-kill": _kill_leader,
    "servers-restart": _restart_servers,
    "agents-restart": _restart_agents,
    "cut": _cut,
    "overload": partial(_overload, 32),
    "overload-puts": partial(_overload, 1),
    "copies": _copy,
    "reports": _report,
    "queries-wait": _wait,
    "queries-wake": _wake,
}
