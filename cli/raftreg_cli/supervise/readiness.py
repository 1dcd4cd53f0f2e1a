"""Waits until callers can use a program."""

import asyncio
import os
from collections.abc import Callable
from typing import Any, Final, Protocol

import structlog

from raftreg.client.http import Response
from raftreg.client.options import Params, segment
from raftreg.errors import RaftregError
from raftreg.schema.catalog.proxies import sidecar_id
from raftreg_agent.process.notify import READY, sd_notify

POLL_S: Final = 0.2
#: Longest wait for anything but the program: the agent, a leader, or a sidecar in another unit.
OTHERS_S: Final = 10.0
#: Time in which callers learn a change of the catalog.
SPREAD_S: Final = 1.0

_log = structlog.get_logger(__name__)


class Ask(Protocol):
    """Sends a request to the agent."""

    async def __call__(self, method: str, path: str, *, params: Params | None = None) -> Response:
        """Return the response, or raise `RaftregError`."""


async def notify_when_usable(ask: Ask, instance: Callable[[], str], *, has_sidecar: bool) -> None:
    """Send READY=1 once callers can use an instance; never while its own checks fail.

    Args:
        ask: Asks the agent.
        instance: Returns the id of the instance; "" while it is unknown.
        has_sidecar: A sidecar runs in this unit. One in another unit may wait for this READY=1.
    """
    if not os.environ.get("NOTIFY_SOCKET"):
        return
    try:
        async with asyncio.timeout(OTHERS_S) as limit:
            while not (found := await _is_usable(ask, instance(), has_sidecar=has_sidecar)):
                if found is not None:
                    limit.reschedule(asyncio.get_running_loop().time() + OTHERS_S)
                await asyncio.sleep(POLL_S)
        await asyncio.sleep(SPREAD_S)
    except TimeoutError:
        _log.warning("ready_unconfirmed", reason="the agent, a leader or the sidecar is missing")
    sd_notify(READY)


async def _is_usable(ask: Ask, instance: str, *, has_sidecar: bool) -> bool | None:
    """Return whether the catalog has an instance as healthy; None if others are in the way."""
    needed = {instance, sidecar_id(instance)} if has_sidecar else {instance}
    try:
        checks = (await ask("GET", "/v1/agent/checks")).json(dict[str, dict[str, Any]])
        own = [
            each
            for each in checks.values()
            if each["ServiceID"] in {instance, sidecar_id(instance)}
            and each["Type"] not in {"alias", "maintenance"}
        ]
        if not (instance and own):
            return None
        if any(each["Status"] == "critical" and each["ServiceID"] in needed for each in own):
            return False
        path = f"/v1/health/node/{segment(own[0]['Node'])}"
        response = await ask("GET", path, params={"consistent": ""})
        listed = response.json(list[dict[str, Any]]) or own  # a token may not see the host
    except RaftregError:
        return None
    if has_sidecar and all(each["ServiceID"] == instance for each in own):
        return None
    healthy = {each["CheckID"] for each in listed if each["Status"] != "critical"}
    return all(each["CheckID"] in healthy for each in own) or None
