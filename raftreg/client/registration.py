"""Registration of a service while a block runs, with updates of its TTL checks."""

import asyncio
import logging
from collections.abc import AsyncIterator, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from raftreg.client.agent import AgentAPI
from raftreg.client.liveness.holders import Holder
from raftreg.client.liveness.own_health import Health, ask
from raftreg.client.options import segment
from raftreg.client.records import seconds
from raftreg.client.requester import Requester
from raftreg.errors import BadAnswer, InvalidRequest, NotFound, RaftregError, Rejected
from raftreg.model import Status

_DEREGISTER_TIMEOUT_S = 5.0
_UPDATES_PER_TTL = 3
_OUTPUT_MAX = 500  # characters; the output travels in a URL
#: Interval at which a registration is looked up: an agent that was installed anew has lost it.
CONFIRM_EVERY_S = 5.0
_log = logging.getLogger(__name__)


@asynccontextmanager
async def registered(
    client: Requester,
    definition: Mapping[str, Any],
    *,
    health: Health | None = None,
    agent_name: str = "",
) -> AsyncIterator[str]:
    """Implement `RegistryClient.registered`. `agent_name` tells the agents of one host apart.

    Raises:
        InvalidRequest: The definition has no name, or the TTL of a check is invalid.
        RaftregError: The agent refuses the service, or can't be reached.
    """
    body = dict(definition)
    name = str(_field(body, "name") or "")
    if not name:
        raise InvalidRequest("a service definition needs a Name")
    service_id = str(_field(body, "id") or name)
    ttl_checks = _ttl_checks(body, service_id)
    agent = AgentAPI(client)
    holder = Holder(f"{agent_name} {service_id}")
    await holder.join()
    failure: BaseException | None = None
    may_exist = True
    try:
        try:
            await agent.register_service(body)
        except RaftregError as error:
            may_exist = error.may_have_taken_effect
            raise
        updates = [_keep_updating(agent, body, *check, health) for check in ttl_checks]
        async with running(updates or [_keep_registered(agent, body, service_id)]):
            yield service_id
    except BaseException as error:
        failure = error
        raise
    finally:
        with holder.leaving() as is_last:
            if is_last and may_exist:
                await _deregister(client, service_id, failure)


@asynccontextmanager
async def running(coroutines: Sequence[Coroutine[None, None, None]]) -> AsyncIterator[None]:
    """Run coroutines that never fail while a block runs; the block's errors stay as they are."""
    body_error: Exception | None = None
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each) for each in coroutines]
        try:
            yield
        except Exception as error:  # noqa: BLE001 (raised below, outside of the group)
            body_error = error
        finally:
            for task in tasks:
                task.cancel()
    if body_error is not None:
        raise body_error


async def _deregister(client: Requester, service_id: str, failure: BaseException | None) -> None:
    """Remove the service from the agent.

    Args:
        client: Where to send the request.
        service_id: Id of the instance.
        failure: Error of the block; None if it succeeded. An error of this request is then added to
            it as a note, and not raised.
    """
    try:
        await client.request(
            "PUT",
            f"/v1/agent/service/deregister/{segment(service_id)}",
            accept=(200, 404),
            deadline_s=_DEREGISTER_TIMEOUT_S,
        )
    except RaftregError as error:
        if failure is None:
            raise
        failure.add_note(f"and service {service_id!r} stays registered: {error.message}")


async def _keep_registered(agent: AgentAPI, definition: dict[str, Any], service_id: str) -> None:
    """Register the service again whenever the agent has lost it."""
    while True:
        await asyncio.sleep(CONFIRM_EVERY_S)
        with suppress(RaftregError):  # the agent is away; the next round tries again
            if await agent.service(service_id) is None:
                await agent.register_service(definition)


async def _keep_updating(
    agent: AgentAPI,
    definition: dict[str, Any],
    check_id: str,
    ttl_s: float,
    health: Health | None,
) -> None:
    """Update a TTL check for ever, and register the service again when the agent has lost it."""
    output = ""
    while True:
        status, output = await _report(health, output)
        with suppress(RaftregError):  # the agent is away; the next update tries again
            try:
                await agent.set_check(check_id, status, note=output)
            except NotFound, Rejected:
                await agent.register_service(definition)
                await agent.set_check(check_id, status, note=output)
        await asyncio.sleep(min(ttl_s / _UPDATES_PER_TTL, CONFIRM_EVERY_S))


async def _report(health: Health | None, last_output: str) -> tuple[Status, str]:
    """Return status and output of a TTL check; log an exception that differs from the last one."""
    try:
        return Status.PASSING if health is None else await ask(health), ""
    except Exception as error:  # noqa: BLE001 (reported as the output)
        text = f"{type(error).__name__}: {error}"[:_OUTPUT_MAX]
        output = text.encode(errors="replace").decode()
        if output != last_output:
            _log.exception("the health function failed, so the check is critical")
        return Status.CRITICAL, output


def _ttl_checks(definition: Mapping[str, Any], service_id: str) -> list[tuple[str, float]]:
    """Return (id, TTL in seconds) of the TTL checks; the ids are those that the agent assigns."""
    one, many = _field(definition, "check"), _field(definition, "checks")
    checks = [*([one] if isinstance(one, Mapping) else []), *(many or [])]
    found = []
    for number, check in enumerate(checks, start=1):
        ttl = _field(check, "ttl")
        if not ttl:
            continue
        suffix = f":{number}" if len(checks) > 1 else ""
        given = _field(check, "checkid") or _field(check, "id")
        found.append((str(given or f"service:{service_id}{suffix}"), _ttl_s(str(ttl))))
    return found


def _ttl_s(text: str) -> float:
    """Parse the TTL of a check. Raises `InvalidRequest` if it is not a positive duration."""
    try:
        ttl_s = seconds(text)
    except BadAnswer as error:
        raise InvalidRequest(f"TTL: {error.message}") from error
    if ttl_s <= 0:
        raise InvalidRequest(f"TTL: {text!r} is not positive")
    return ttl_s


def _field(body: Mapping[str, Any], name: str) -> Any:
    """Return a field, in any letter case, with or without underscores; None when it is missing."""
    for key, value in body.items():
        if key.replace("_", "").lower() == name:
            return value
    return None
