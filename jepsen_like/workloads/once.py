"""Writes that are repeated under one request id until their outcome is known.

The operations are described in `jepsen_like.checkers.once`. The value of f `append` is a new id;
the key names the kind of write:

* `list`: an element of a list, by check-and-set. The response to a repetition must be that of the
  first attempt: if it were "the condition does not hold", the client would append again.
* `rows`: a key of its own, written without a condition. A key whose ModifyIndex differs from its
  CreateIndex was written twice; then `read` returns its id twice. Each attempt has another value,
  because a write of the present value changes no index.
* `sessions`: a named session. A repetition that takes effect creates a second one.

f `read` returns the ids under a key in the order of their indexes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from itertools import count
from typing import Final

import msgspec

from jepsen_like.checkers.once import check_once
from jepsen_like.checkers.verdict import Checker
from jepsen_like.history import Type
from jepsen_like.workloads import keys
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.catalog_calls import add_host
from jepsen_like.workloads.steps import Ended, Stepwise, read, shown, write

HOST: Final = "jepsen-once"
ADDRESS: Final = "192.0.2.31"
LIST: Final = "jepsen/once/list"
ROWS: Final = "jepsen/once/rows/"
REQUEST_ID: Final = "X-Raftreg-Request-Id"
PATIENCE_S: Final = 15.0
PAUSE_S: Final = 0.1
READ_SHARE: Final = 0.08
SMALL: Final = 300
#: Weights of the kinds of writes.
_SHARES: Final = {"list": 40, "rows": 40, "sessions": 20}
_LIST_IDS_MAX: Final = 2_000

Attempt = Callable[[str], Awaitable[int | None]]


class _Keyed(msgspec.Struct, frozen=True, rename="pascal"):
    """A key or a session, with its indexes."""

    create_index: int
    modify_index: int
    key: str = ""
    name: str = ""


class Once(Stepwise):
    """Writes are repeated under one request id, and must take effect exactly once."""

    name = "once"
    timeout_s = PATIENCE_S + 10.0

    def __init__(self) -> None:
        self._ids = 0
        self._in_list = 0
        self._proposers = 0

    async def setup(self, context: Context) -> None:
        """Register the host of the sessions."""
        await add_host(context, HOST, ADDRESS)

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        rng = context.rng
        key = rng.choices(tuple(_SHARES), tuple(_SHARES.values()))[0]
        if rng.random() < READ_SHARE * SMALL / max(SMALL, self._ids):
            return Invocation("read", key)
        if key == "list":
            self._in_list += 1
            key = "list" if self._in_list <= _LIST_IDS_MAX else "rows"
        self._ids += 1
        return Invocation("append", key, self._ids)

    def final(self, context: Context) -> Iterator[Invocation]:
        """Read all keys at every server."""
        return (Invocation("read", key, node=node) for node in context.servers for key in _SHARES)

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        if invocation.f == "read":
            ids, index = await self._read(context, node, invocation.key)
            return Completion(Type.OK, ids, node, index)
        identity: int = invocation.value
        match invocation.key:
            case "list":
                index = await keys.insist(context.rng, lambda: self._extend(context, identity))
            case "rows":
                index = await self._until_known(context, _row(context, identity))
            case _:
                index = await self._until_known(context, _session(context, identity))
        return Completion(Type.OK, identity, raft_index=index)

    async def _extend(self, context: Context, identity: int) -> int | None:
        """Read the list and append to it by check-and-set."""
        node = context.rng.choice(context.servers)
        row, _ = await keys.get(context.client, node, LIST)
        value = msgspec.json.encode([*([] if row is None else row.parsed(list[int])), identity])
        params = {"cas": "0" if row is None else str(row.modify_index)}
        return await self._until_known(context, _put(context, LIST, value, params))

    async def _until_known(self, context: Context, attempt: Attempt) -> int | None:
        """Repeat a write under one request id, at any server, until its outcome is known.

        A definite failure of one attempt says nothing about earlier attempts. The exception is
        `RolledBack`: the state machine remembers this result under the request id, as it remembers
        a success.

        Raises:
            RolledBack: The write had no effect, in any attempt.
            Ended: `PATIENCE_S` has passed; INFO if an attempt may have taken effect, else FAIL.
        """
        request_id = self._request_id(context)
        loop = asyncio.get_running_loop()
        end_s = loop.time() + PATIENCE_S
        unknown = False
        while True:
            try:
                return await attempt(request_id)
            except keys.RolledBack:
                raise
            except Ended as ended:
                unknown = unknown or ended.type is Type.INFO
                if loop.time() >= end_s:
                    kind = Type.INFO if unknown else Type.FAIL
                    raise Ended(kind, f"gave up: {ended.reason}") from ended
            await asyncio.sleep(context.rng.uniform(PAUSE_S / 2, PAUSE_S))

    def _request_id(self, context: Context) -> str:
        """Return a new request id. Each worker numbers its writes 1, 2, 3, …."""
        if "proposer" not in context.memory:
            self._proposers += 1
            token = f"{context.rng.getrandbits(64):016x}"
            context.memory["proposer"] = f"jepsen-{self._proposers}-{token}"
        sequence = context.memory["sequence"] = context.memory.get("sequence", 0) + 1
        return f"{context.memory['proposer']}/{sequence}/{sequence}"

    async def _read(
        self, context: Context, node: str, key: str | None
    ) -> tuple[list[int], int | None]:
        """Return the ids of all writes of one kind in the order of their effect, and the index."""
        if key == "list":
            row, index = await keys.get(context.client, node, LIST)
            return ([] if row is None else row.parsed(list[int])), index
        if key == "rows":
            response = await read(context.client, node, f"/v1/kv/{ROWS}", params={"recurse": ""})
            found = [] if response.status == 404 else shown(response, list[_Keyed])
            writes = {(row.create_index, row.key) for row in found}
            writes |= {(row.modify_index, row.key) for row in found}
            return [int(name.removeprefix(ROWS)) for _, name in sorted(writes)], response.index
        response = await read(context.client, node, f"/v1/session/node/{HOST}")
        sessions = sorted((row.create_index, row.name) for row in shown(response, list[_Keyed]))
        return [int(name) for _, name in sessions], response.index

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.once`."""
        return check_once


def _put(
    context: Context, key: str, value: bytes, params: Mapping[str, str] | None = None
) -> Attempt:
    """Return an attempt to write a key. Each attempt chooses a server."""

    async def attempt(request_id: str) -> int | None:
        node = context.rng.choice(context.servers)
        headers = {REQUEST_ID: request_id}
        return await keys.put(context.client, node, key, value, params=params, headers=headers)

    return attempt


def _row(context: Context, identity: int) -> Attempt:
    """Return an attempt to write the key of an id, with the number of the attempt as its value."""
    numbers = count()

    async def attempt(request_id: str) -> int | None:
        return await _put(context, f"{ROWS}{identity}", b"%d" % next(numbers))(request_id)

    return attempt


def _session(context: Context, identity: int) -> Attempt:
    """Return an attempt to create a session. Each attempt chooses a server."""

    async def attempt(request_id: str) -> int | None:
        node = context.rng.choice(context.servers)
        body = msgspec.json.encode({"Node": HOST, "NodeChecks": [], "Name": str(identity)})
        headers = {REQUEST_ID: request_id}
        path = "/v1/session/create"
        response = await write(context.client, node, "PUT", path, headers=headers, body=body)
        return response.index

    return attempt
