"""Writes the objects of a plan to raftreg, one after the other, and remembers them."""

from collections.abc import Sequence
from typing import Final

import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.http import Response
from raftreg.client.options import segment
from raftreg.errors import (
    Conflict,
    Forbidden,
    InvalidRequest,
    NotFound,
    RaftregError,
    Rejected,
    TooLarge,
)
from raftreg.wording import counted
from raftreg_cli.migration.importing.objects import Kind
from raftreg_cli.migration.importing.plan import Item, Key, Plan, Write
from raftreg_cli.migration.loop import IMPORTED
from raftreg_cli.output import progress

#: Refusals that concern a single object. Other errors end the import.
_REFUSALS: Final = (Conflict, Forbidden, InvalidRequest, NotFound, Rejected, TooLarge)
#: Fields with an id, which the path has.
_IDS: Final = frozenset({"ID", "AccessorID"})
#: Key in the `Memory` for the index of Consul's catalog at the last import.
CONSUL_INDEX: Final = "consul-index"


class Written(msgspec.Struct, frozen=True):
    """Result of an import.

    Attributes:
        written, deleted: Numbers of objects.
        refused: Objects that raftreg refused after all.
    """

    written: int
    deleted: int
    refused: Sequence[Item]


class Memory:
    """ModifyIndex of each object that an import has written, in keys of raftreg.

    Args:
        client: Client of raftreg.
        name: Name of the bridge.
    """

    def __init__(self, client: RegistryClient, name: str) -> None:
        self._kv = client.kv
        self.prefix = f"{IMPORTED}{name}/"

    async def read(self) -> dict[Key, int]:
        """Return the stored indexes."""
        rows = await self._kv.list(self.prefix)
        return {row.key.removeprefix(self.prefix): int(row.value) for row in rows}

    async def remember(self, key: Key, index: int) -> None:
        """Store the index of an object."""
        await self._kv.put(self.prefix + key, str(index).encode())

    async def forget(self, key: Key) -> None:
        """Delete the index of an object that was deleted in both registries."""
        await self._kv.delete(self.prefix + key)


async def write(client: RegistryClient, plan: Plan, memory: Memory, *, deletes: bool) -> Written:
    """Write all objects of a plan, and delete those that are gone if `deletes` is set.

    Raises:
        RaftregError: raftreg does not answer. The text says how much was written.
    """
    known = await memory.read()
    written = deleted = 0
    refused: list[Item] = []
    steps = [*plan.writes, *(plan.gone if deletes else ())]
    with progress("importing", len(steps)) as advance:
        for number, step in enumerate(steps):
            is_deletion = number >= len(plan.writes)
            try:
                if is_deletion:
                    await _delete(client, step)
                    await memory.forget(step.key)
                else:
                    await memory.remember(step.key, await _write(client, step))
            except _REFUSALS as error:
                refused.append(msgspec.structs.replace(step.item, reason=error.message))
            except RaftregError as error:
                done = f"{written + deleted} of {counted(len(steps), 'object')} were written"
                raise type(error)(f"{error.message}. {done}: run the command again") from error
            else:
                written, deleted = written + (not is_deletion), deleted + is_deletion
            advance(1)
    for key, index in plan.equal.items():
        if known.get(key) != index:
            await memory.remember(key, index)
    return Written(written, deleted, refused)


async def _write(client: RegistryClient, step: Write) -> int:
    """Write an object; return its new ModifyIndex."""
    creates = step.old_index is None
    if step.kind is Kind.ENTRY:
        body = {**step.body, "Name": step.target}
        response = await client.request(
            "PUT", "/v1/config", params={"cas": step.old_index or 0}, json=body
        )
        return _unchanged(response).index
    if step.kind in (Kind.TOKEN, Kind.METHOD) and creates:
        return (await client.request("PUT", f"/v1/acl/{step.kind.value}", json=step.body)).index
    body = {name: value for name, value in step.body.items() if name not in _IDS}
    params = {"cas": 0 if creates else None}
    return (await client.request("PUT", _path(step), params=params, json=body)).index


async def _delete(client: RegistryClient, step: Write) -> None:
    params = {"cas": step.old_index if step.kind is Kind.ENTRY else None}
    _unchanged(await client.request("DELETE", _path(step), params=params))


def _path(step: Write) -> str:
    target = segment(step.target)
    if step.kind is Kind.ENTRY:
        return f"/v1/config/{step.body['Kind']}/{target}"
    if step.kind is Kind.QUERY:
        return f"/v1/query/{target}"
    return f"/v1/acl/{step.kind.value}/{target}"


def _unchanged(response: Response) -> Response:
    """Return a response unless its condition did not hold.

    Raises:
        Conflict: The object was changed since it was read.
    """
    if response.body == b"false":
        raise Conflict("it has just been changed in raftreg: run the command again")
    return response
