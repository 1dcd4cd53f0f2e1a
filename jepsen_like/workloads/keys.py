"""Requests to the key/value store and transactions (`/v1/kv`, `/v1/txn`)."""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Mapping, Sequence
from random import Random
from typing import Any

import msgspec

from jepsen_like.client import Client, NoResponse, NotSent, Response, outcome
from jepsen_like.history import Type
from jepsen_like.workloads.steps import Ended, decoded, read, readable, refusal, shown, write

ATTEMPTS_MAX = 8
PAUSE_S = (
    0.01  #: longest pause before the second attempt; it grows by this much with each further one
)

#: Query parameters of a read, by consistency level.
LEVELS: dict[str, dict[str, str]] = {
    "default": {},
    "consistent": {"consistent": ""},
    "stale": {"stale": ""},
}


class Row(msgspec.Struct, frozen=True, rename="pascal"):
    """A key with its value and indexes, as the registry returns it."""

    key: str
    modify_index: int
    value: str | None = None
    lock_index: int = 0
    session: str = ""

    @property
    def data(self) -> bytes:
        """The decoded value."""
        return b64decode(self.value or "")

    def parsed[Parsed](self, type_: type[Parsed]) -> Parsed:
        """Return the value as JSON of a type.

        Raises:
            Ended: INFO: the value has another type.
        """
        found: Parsed = readable(self.data, type_)
        return found


class Item(msgspec.Struct, frozen=True):
    """Result of one operation of a transaction."""

    row: Row = msgspec.field(name="KV")


class TxnAnswer(msgspec.Struct, frozen=True, rename="pascal"):
    """Response to a transaction that took effect."""

    results: list[Item] | None = None


class Found(msgspec.Struct, frozen=True):
    """Result of a read.

    Attributes:
        rows: Ascending by key.
        index: The registry's index in the response.
    """

    rows: list[Row]
    index: int | None


class Committed(msgspec.Struct, frozen=True):
    """Result of a transaction that took effect.

    Attributes:
        rows: Results, in the order of the operations that have one.
        index: Index at which it took effect.
    """

    rows: list[Row]
    index: int | None


class RolledBack(Ended):
    """A write that had no effect, because one of its conditions did not hold."""


async def insist[Result](rng: Random, step: Callable[[], Awaitable[Result]]) -> Result:
    """Repeat a read and a conditional write while other writes come in between.

    Args:
        rng: Draws the pauses.
        step: Reads, then writes on a condition; `RolledBack` asks for a repetition.

    Raises:
        RolledBack: The condition failed `ATTEMPTS_MAX` times.
        Ended: A request failed otherwise.
    """
    for attempt in range(ATTEMPTS_MAX - 1):
        try:
            return await step()
        except RolledBack:
            await asyncio.sleep(rng.uniform(0.0, PAUSE_S * (attempt + 1)))
    return await step()


async def get(
    client: Client, node: str, key: str, *, params: Mapping[str, str] | None = None
) -> tuple[Row | None, int | None]:
    """Return a key's row (None if it is absent) and the index.

    Raises:
        Ended: FAIL: there was no answer.
    """
    found = await rows(client, node, key, params=params)
    return (found.rows[0] if found.rows else None), found.index


async def tree(
    client: Client, node: str, prefix: str, *, params: Mapping[str, str] | None = None
) -> Found:
    """Return all keys under a prefix; raise as `get`."""
    return await rows(client, node, prefix, params={"recurse": "", **(params or {})})


async def rows(
    client: Client,
    node: str,
    key: str,
    *,
    params: Mapping[str, str] | None = None,
    timeout_s: float = 5.0,
) -> Found:
    """Read with any query parameters; raise as `get`."""
    return _rows(await read(client, node, f"/v1/kv/{key}", params=params, timeout_s=timeout_s))


async def names(
    client: Client, node: str, prefix: str, *, params: Mapping[str, str] | None = None
) -> tuple[list[str], int | None]:
    """Return the names of all keys under a prefix, and the index; raise as `get`."""
    response = await read(client, node, f"/v1/kv/{prefix}", params={"keys": "", **(params or {})})
    found: list[str] = [] if response.status == 404 else shown(response, list[str])
    return found, response.index


def _rows(response: Response) -> Found:
    if response.status == 404:
        return Found([], response.index)
    return Found(shown(response, list[Row]), response.index)


async def put(
    client: Client,
    node: str,
    key: str,
    value: bytes,
    *,
    params: Mapping[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
) -> int | None:
    """Write a key; return the index of the write.

    Raises:
        RolledBack: A condition in `params` did not hold.
        Ended: It failed otherwise, or the outcome is unknown.
    """
    response = await write(
        client, node, "PUT", f"/v1/kv/{key}", params=params, headers=headers, body=value
    )
    if decoded(response, bool):
        return response.index
    raise RolledBack(Type.FAIL, "the condition does not hold", response.index)


async def transact(
    client: Client,
    node: str,
    operations: Sequence[dict[str, Any]],
    *,
    params: Mapping[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
) -> Committed:
    """Run KV operations in one transaction.

    Raises:
        RolledBack: A condition did not hold.
        Ended: It failed otherwise, or the outcome is unknown.
    """
    body = msgspec.json.encode([{"KV": operation} for operation in operations])
    try:
        response = await client.request(
            node, "PUT", "/v1/txn", params=params, headers=headers, body=body
        )
    except NotSent as error:
        raise Ended(Type.FAIL, f"not sent: {error}") from error
    except NoResponse as error:
        raise Ended(Type.INFO, f"no answer: {error}") from error
    if response.status == 409:
        raise RolledBack(Type.FAIL, refusal(response), response.index)
    kind = outcome(response)
    if kind is not Type.OK:
        raise Ended(kind, refusal(response), response.index)
    return Committed(
        [item.row for item in decoded(response, TxnAnswer).results or []], response.index
    )


def op(verb: str, key: str, *, value: bytes = b"", index: int = 0, session: str = "") -> Any:
    """Return one operation of a transaction on a key, as JSON."""
    fields: dict[str, Any] = {"Verb": verb, "Key": key}
    if value:
        fields["Value"] = b64encode(value).decode("ascii")
    if index:
        fields["Index"] = index
    if session:
        fields["Session"] = session
    return fields
