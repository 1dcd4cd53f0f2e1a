"""Registration of a service while a block runs, with updates of its TTL checks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

from raftreg.client.agent import AgentAPI
from raftreg.client.failures import BadAnswer
from raftreg.client.options import segment
from raftreg.client.records import seconds
from raftreg.client.requester import Requester
from raftreg.errors import InvalidRequest, NotFound, RaftregError, Rejected
from raftreg.model import Status

_DEREGISTER_TIMEOUT_S = 5.0
_UPDATES_PER_TTL = 3


def _always_passing() -> Status:
    return Status.PASSING


@asynccontextmanager
async def registered(
    client: Requester,
    definition: Mapping[str, Any],
    *,
    health: Callable[[], Status] | None = None,
) -> AsyncIterator[str]:
    """Implement `RegistryClient.registered`.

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
    try:
        await agent.register_service(body)
    except BaseException as error:
        if not isinstance(error, RaftregError) or error.may_have_taken_effect:
            await _deregister(client, service_id, error)
        raise
    failure: BaseException | None = None
    try:
        updates = [
            _keep_updating(agent, body, *check, health or _always_passing) for check in ttl_checks
        ]
        async with _running(updates):
            yield service_id
    except BaseException as error:
        failure = error
        raise
    finally:
        await _deregister(client, service_id, failure)


@asynccontextmanager
async def _running(coroutines: Sequence[Coroutine[None, None, None]]) -> AsyncIterator[None]:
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


async def _keep_updating(
    agent: AgentAPI,
    definition: dict[str, Any],
    check_id: str,
    ttl_s: float,
    health: Callable[[], Status],
) -> None:
    """Update a TTL check for ever, and register the service again when the agent has lost it."""
    while True:
        try:
            await agent.set_check(check_id, health())
        except (NotFound, Rejected):
            await _register_again(agent, definition)
        except RaftregError:
            pass  # the agent is away; the next update tries again
        await asyncio.sleep(ttl_s / _UPDATES_PER_TTL)


async def _register_again(agent: AgentAPI, definition: dict[str, Any]) -> None:
    """Register the service again; a failure is ignored."""
    try:
        await agent.register_service(definition)
    except RaftregError:
        return  # the next update tries again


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
