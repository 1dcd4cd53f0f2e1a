"""Watches: blocking queries on prefixes and keys, and the stream that agents follow.

The operations are described in `jepsen_like.checkers.watch`. The number of a worker decides its
role for the whole run, so at least four workers are needed: some write, each of the others is a
watcher that continues from its last index, at any server. Under a watched prefix each write creates
a new key; a full prefix retires, and new watchers follow the next one. The stream shows instances
of a service, each registered once.
"""

import asyncio
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from jepsen_like.checkers.verdict import Checker
from jepsen_like.checkers.watch import check_watch
from jepsen_like.client import NoResponse, NotSent
from jepsen_like.history import Type
from jepsen_like.workloads import catalog_calls, keys
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.catalog_calls import Placement
from jepsen_like.workloads.steps import Ended, Stepwise, readable
from jepsen_like.workloads.viewfeed import Position, StreamSession, frames

PREFIX: Final = "jepsen/watch/"
FEED: Final = "feed-"
HOST: Final = "jepsen-watch"
ADDRESS: Final = "192.0.2.2"
SERVICE: Final = "jepsen-watch"
PORT: Final = 9000
VIEW_PATH: Final = "/v1/internal/view"
SESSION_S: Final = (1, 3)
#: Time beyond a blocking query's `wait`, which the server itself may extend by a sixteenth.
ANSWER_MARGIN_S: Final = 2.0
#: Role of a worker, by its number.
ROLES: Final = (
    "write",
    "watch-prefix",
    "watch-key",
    "watch-feed",
    "write",
    "watch-prefix",
    "write",
    "watch-feed",
)
_TARGETS: Final = ("prefix", "key", "feed")


class Watcher(msgspec.Struct):
    """A logical client that watches one prefix, key or stream.

    Attributes:
        name: Its name, for the whole run.
        f: "watch-prefix", "watch-key" or "watch-feed".
        key: Prefix, key or stream that it watches.
        position: Position after its last response.
        news: Its last response had new rows.
    """

    name: str
    f: str
    key: str
    position: Position
    news: bool = True


class Watch(Stepwise):
    """Watchers follow changes by blocking queries and by the catalog's stream.

    Args:
        keys_max: Number of single keys that are written and watched.
        writes_per_prefix: Number of keys after which a prefix retires.
        waits_s: Possible values of `wait`, in seconds.
    """

    name = "watch"
    #: The stream is for agents. One that does not name its node needs the right to its address.
    rules = 'node_prefix "" { policy = "write" } service_prefix "" { policy = "read" }'
    timeout_s = 15.0

    def __init__(
        self,
        *,
        keys_max: int = 2,
        writes_per_prefix: int = 200,
        waits_s: Sequence[int] = (1, 2, 6, 8),
    ) -> None:
        self._waits_s = waits_s
        self._keys = [f"key-{number}" for number in range(keys_max)]
        self._per_prefix = writes_per_prefix
        self._prefixes = 1
        self._under_prefix = 0
        self._values = 0
        self._watchers: dict[str, Watcher] = {}
        self._fed = 0  #: index of the newest acknowledged instance

    async def setup(self, context: Context) -> None:
        """Register the host of the instances."""
        await catalog_calls.add_host(context, HOST, ADDRESS)

    # -- generator -------------------------------------------------------------------------------

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        role = ROLES[context.worker % len(ROLES)]
        if role == "write":
            return self._write(context)
        watcher = self._watcher(context, role)
        return _question(
            watcher, context.rng.choice(SESSION_S if role == "watch-feed" else self._waits_s)
        )

    def _write(self, context: Context) -> Invocation:
        """Return a write to a watched key, below a watched prefix, or to the catalog."""
        self._values += 1
        match context.rng.choice(_TARGETS):
            case "prefix":
                if self._under_prefix >= self._per_prefix:
                    self._prefixes, self._under_prefix = self._prefixes + 1, 0
                self._under_prefix += 1
                key = f"{self._prefix}{self._values}"
            case "key":
                key = context.rng.choice(self._keys)
            case _:
                key = f"{FEED}{self._values}"
        return Invocation("write", key, self._values)

    @property
    def _prefix(self) -> str:
        """The current prefix; the slash keeps the first from covering the tenth."""
        return f"prefix-{self._prefixes}/"

    def _watcher(self, context: Context, role: str) -> Watcher:
        """Return the watcher of a worker for this role.

        It keeps its position between operations.
        """
        key = FEED
        if role == "watch-prefix":
            key = self._prefix
        elif role == "watch-key":
            key = self._keys[context.worker // len(ROLES) % len(self._keys)]
        name = f"w{context.worker} {key}"
        return self._watchers.setdefault(name, Watcher(name, role, key, Position()))

    def final(self, context: Context) -> Iterator[Invocation]:
        """Let each watcher continue until it gets nothing new."""
        del context
        for watcher in self._watchers.values():
            watcher.news = True
            while watcher.news or (
                watcher.f == "watch-feed" and watcher.position.index < self._fed
            ):
                yield _question(watcher, 1)

    # -- client ----------------------------------------------------------------------------------

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        assert invocation.key is not None
        if invocation.f == "write":
            return await self._written(context, node, invocation.key, invocation.value)
        watcher = self._watchers[invocation.value["watcher"]]
        if invocation.f == "watch-feed":
            rows, position = await _feed(context, node, watcher, invocation.value["wait_s"])
        else:
            rows, position = await _blocked(context, node, watcher, invocation.value["wait_s"])
        watcher.position, watcher.news = position, bool(rows)
        return Completion(Type.OK, rows, node, position.index)

    async def _written(self, context: Context, node: str, key: str, value: int) -> Completion:
        """Write a value to a key, or to the metadata of a service for the stream."""
        if not key.startswith(FEED):
            index = await keys.put(context.client, node, PREFIX + key, b"%d" % value)
            return Completion(Type.OK, value, node, index)
        what = Placement(HOST, ADDRESS, SERVICE, key, PORT, {"value": str(value)})
        index = await catalog_calls.register(context.client, node, what)
        self._fed = max(self._fed, index or 0)
        return Completion(Type.OK, value, node, index)

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.watch`."""
        return check_watch


def _question(watcher: Watcher, wait_s: int) -> Invocation:
    value = {"watcher": watcher.name, "since": watcher.position.index, "wait_s": wait_s}
    return Invocation(watcher.f, watcher.key, value)


async def _blocked(
    context: Context, node: str, watcher: Watcher, wait_s: int
) -> tuple[list[list[Any]], Position]:
    """Send one blocking query; return the new rows and the next position."""
    since = watcher.position.index
    params = {"index": str(since), "wait": f"{wait_s}s"}
    recurse = {"recurse": ""} if watcher.f == "watch-prefix" else {}
    found = await keys.rows(
        context.client,
        node,
        PREFIX + watcher.key,
        params=params | recurse,
        timeout_s=wait_s * 17 / 16 + ANSWER_MARGIN_S,
    )
    if found.index is None:
        raise Ended(Type.FAIL, "a response without index")
    fresh = sorted((row for row in found.rows if row.modify_index > since), key=_modify_index)
    shown = [[row.key.removeprefix(PREFIX), row.parsed(int), row.modify_index] for row in fresh]
    return shown, Position(found.index)


def _modify_index(row: keys.Row) -> int:
    return row.modify_index


async def _feed(
    context: Context, node: str, watcher: Watcher, session_s: int
) -> tuple[list[list[Any]], Position]:
    """Read the stream for `session_s` seconds; return the new rows and the next position."""
    since = watcher.position
    params = {"index": str(since.index), "epoch": since.epoch} if since.epoch else {}
    session = StreamSession(since)
    try:
        async with (
            asyncio.timeout(session_s),
            context.client.stream(node, VIEW_PATH, params=params) as it,
        ):
            async for frame in frames(it):
                session.take(frame)
    except (NotSent, NoResponse) as error:
        raise Ended(Type.FAIL, f"no stream: {error}") from error
    except TimeoutError:
        pass  # the time for this connection is over
    if not session.settled:
        raise Ended(Type.FAIL, "the stream ended before its first position")
    rows = [
        [name, readable(meta["value"].encode(), int), index]
        for name, meta, index in session.rows
        if name.startswith(FEED)
    ]
    return rows, session.position
