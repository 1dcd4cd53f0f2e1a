"""Sends the problems of this host to the leader, which lists those of the whole cluster."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

import msgspec

from raftreg.client import RegistryClient
from raftreg.errors import NotFound, RaftregError
from raftreg.problems import LOOK_EVERY_S, Problems
from raftreg.schema.problems import REPORT_PATH, report_of

#: Rate of reports if all hosts start together, or get the same problem.
_FIRST_REPORTS_PER_S: Final = 100
_OLD_SERVER_S: Final = 60.0


async def report_problems(
    problems: Problems, client: RegistryClient, hosts: Callable[[], Awaitable[int]], rng: Random
) -> None:
    """Report each change, and repeat a report while it has problems, until cancelled.

    A host without problems sends one report, which replaces that of its former process.
    """
    now = client.clock.monotonic
    reported: object = None
    due_s = math.inf
    while True:
        await asyncio.sleep(LOOK_EVERY_S)
        if reported == _kinds(problems) and now() < due_s:
            continue
        await asyncio.sleep(rng.uniform(0, await hosts() / _FIRST_REPORTS_PER_S))
        kinds, body = _kinds(problems), msgspec.json.encode(report_of(problems.all()))
        try:
            response = await client.request(
                "PUT", REPORT_PATH, data=body, repeat_s=0.0, wait_s=LOOK_EVERY_S
            )
            repeat_s = response.json(float)
        except NotFound:
            repeat_s = _OLD_SERVER_S
        except RaftregError:
            reported = None  # it may have arrived
            continue
        reported, due_s = kinds, now() + repeat_s if kinds else math.inf


def _kinds(problems: Problems) -> list[object]:
    return [(each.key, each.warning) for each in problems.all()]
