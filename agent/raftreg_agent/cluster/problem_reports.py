"""Sends the problems of this host to the leader, which lists those of the whole cluster."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

import msgspec
import structlog

from raftreg.client import RegistryClient
from raftreg.errors import RaftregError
from raftreg.problems import LOOK_EVERY_S, Problems
from raftreg.problems.json import REPORT_PATH, Receipt, report_of

#: Rate of reports if all hosts start together, or get the same problem.
_FIRST_REPORTS_PER_S: Final = 100
#: A host without problems reports this many times less often, only to compare its clock.
_QUIET_FACTOR: Final = 60
_JUMP_S: Final = 1.0

_log = structlog.get_logger(__name__)


async def report_problems(
    node: str,
    problems: Problems,
    client: RegistryClient,
    hosts: Callable[[], Awaitable[int]],
    rng: Random,
) -> None:
    """Report after the start, each change and each jump of the clock, until cancelled.

    A report is repeated, since it ends by itself. The first one replaces that of a former process.
    """
    now, wall = client.clock.monotonic, client.clock.wall
    reported: object = None
    due_s = epoch_s = 0.0
    while True:
        await asyncio.sleep(LOOK_EVERY_S)
        has_jumped = abs(wall() - now() - epoch_s) > _JUMP_S
        if reported == _kinds(problems) and now() < due_s and not has_jumped:
            continue
        await asyncio.sleep(rng.uniform(0, await hosts() / _FIRST_REPORTS_PER_S))
        reported, epoch_s = _kinds(problems), wall() - now()
        try:
            repeat_s = await _send(node, problems, client)
            due_s = now() + repeat_s * (1 if reported else _QUIET_FACTOR) - LOOK_EVERY_S / 2
        except RaftregError:
            reported = None  # it may have arrived


async def _send(node: str, problems: Problems, client: RegistryClient) -> float:
    """Send a report and compare the clocks; return the seconds until its repetition."""
    clock, body = client.clock, msgspec.json.encode(report_of(problems.all()))
    sent_s = clock.monotonic()
    response = await client.request(
        "PUT", REPORT_PATH, data=body, repeat_s=0.0, wait_s=LOOK_EVERY_S
    )
    receipt: Receipt = response.json(Receipt)
    found = list(receipt.clock_problems(node, clock.wall(), clock.monotonic() - sent_s))
    before = problems.replace("clock", found)
    if found and not before:
        _log.error("clock_is_off", clock=found[0].fact, remedy=found[0].remedy)
    elif before and not found:
        _log.info("clock_is_right_again")
    return receipt.repeat_s


def _kinds(problems: Problems) -> list[object]:
    return [(each.key, each.warning) for each in problems.all()]
