"""Locks held by sessions, and resources protected by fencing tokens.

The operations are described in `jepsen_like.checkers.lock`. In addition f `session` creates a
session; its OK value is `{"session": id, "delay_s": n}`. Sessions belong to a host without agent
and health check: only their TTL, which their worker renews, and `destroy` end them.

A worker holds at most one lock. It acquires it by `?acquire`, or by a transaction, which returns
the token itself. It writes to the resource with its token, and again with tokens of locks that it
has lost. It releases the lock, or destroys the session that holds it.
"""

import asyncio
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from jepsen_like.checkers.lock import check_lock
from jepsen_like.checkers.verdict import Checker
from jepsen_like.history import Type
from jepsen_like.workloads import keys
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.catalog_calls import add_host
from jepsen_like.workloads.keys import op
from jepsen_like.workloads.steps import Ended, Stepwise, decoded, write

HOST: Final = "jepsen-locks"
ADDRESS: Final = "192.0.2.1"
LOCKS: Final = "jepsen/lock/"
RESOURCES: Final = "jepsen/resource/"
TTL_S: Final = 10
FINAL_TTL_S: Final = 600
RENEW_S: Final = 3.0
LOST_TOKENS_MAX: Final = 8
_DELAYS_S: Final = (0, 0, 1, 2)
#: Weights of the operations of a worker with a lock, and of a worker without one.
_HOLDING: Final = {"guarded": 50, "release": 35, "destroy": 5, "stale": 10}
_FREE: Final = {"acquire": 80, "stale": 20}


class Held(msgspec.Struct, frozen=True):
    """A lock with its session and token, held or lost."""

    lock: str
    session: str
    token: int


class WorkerState(msgspec.Struct):
    """Session and locks of a worker.

    Attributes:
        session: Its session; "" for none.
        delay_s: Lock delay of the session.
        renew_at_s: Time of the next renewal, on the loop's clock.
        held: The lock that it holds.
        lost: Locks that it held, newest last.
    """

    session: str = ""
    delay_s: int = 0
    renew_at_s: float = 0.0
    held: Held | None = None
    lost: list[Held] = []

    def lose(self) -> None:
        """Note that the lock is no longer held for certain."""
        if self.held is not None:
            self.lost = [*self.lost[1 - LOST_TOKENS_MAX :], self.held]
            self.held = None

    def forget_session(self) -> None:
        """Note that the session has ended, and with it the lock."""
        self.lose()
        self.session = ""


class Lock(Stepwise):
    """Sessions acquire locks and write with their fencing tokens, also with outdated ones.

    Args:
        locks: Number of locks.
    """

    name = "lock"

    def __init__(self, *, locks: int = 3) -> None:
        self._locks = [f"lock{number}" for number in range(locks)]

    async def setup(self, context: Context) -> None:
        """Register the host of the sessions."""
        await add_host(context, HOST, ADDRESS)

    # -- generator -------------------------------------------------------------------------------

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        state, rng = _state(context), context.rng
        if not state.session:
            return _new_session(rng.choice(_DELAYS_S))
        if _now() >= state.renew_at_s:
            return Invocation("renew", value={"session": state.session})
        shares = _FREE if state.held is None else _HOLDING
        kind = rng.choices(tuple(shares), tuple(shares.values()))[0]
        if kind == "stale" and state.lost:
            return _guarded(rng.choice(state.lost))
        if state.held is None:
            value = {"lock": rng.choice(self._locks), "session": state.session}
            return Invocation("acquire", value=value)
        return self._with_lock(kind, state, state.held)

    def _with_lock(self, kind: str, state: WorkerState, held: Held) -> Invocation:
        if kind == "release":
            return Invocation("release", value=msgspec.to_builtins(held))
        if kind == "destroy":
            value = {"session": state.session, "delay_s": state.delay_s}
            return Invocation("destroy", value=value)
        return _guarded(held)

    def final(self, context: Context) -> Iterator[Invocation]:
        """Acquire each lock with a new session."""
        yield _new_session(0, ttl_s=FINAL_TTL_S)
        for lock in self._locks:
            value = {"lock": lock, "session": _state(context).session, "final": True}
            yield Invocation("acquire", value=value)

    # -- client ----------------------------------------------------------------------------------

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        match invocation.f:
            case "session":
                return await self._session(context, node, invocation)
            case "acquire":
                return await self._acquire(context, node, invocation)
            case "release":
                return await self._release(context, node, invocation)
            case "renew":
                return await self._renew(context, node, invocation)
            case "destroy":
                return await self._destroy(context, node, invocation)
            case _:
                return await self._guarded(context, node, invocation)

    async def _session(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Create the session of this worker."""
        delay_s = invocation.value["delay_s"]
        asked = {
            "Node": HOST,
            "NodeChecks": [],
            "TTL": f"{invocation.value['ttl_s']}s",
            "LockDelay": f"{delay_s}s",
        }
        body = msgspec.json.encode(asked)
        response = await write(context.client, node, "PUT", "/v1/session/create", body=body)
        state = _state(context)
        state.session, state.delay_s = decoded(response, dict[str, str])["ID"], delay_s
        state.renew_at_s = _now() + RENEW_S
        value = {"session": state.session, "delay_s": delay_s}
        return Completion(Type.OK, value, node, response.index)

    async def _acquire(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Acquire a lock and remember its token. If the session has ended, forget the session."""
        lock, session = invocation.value["lock"], invocation.value["session"]
        try:
            token, index = await self._take(context, node, lock, session)
        except Ended as ended:
            if "invalid session" in ended.reason:
                _state(context).forget_session()
            raise
        held = Held(lock, session, token)
        if not invocation.value.get("final"):
            _state(context).held = held
        return Completion(Type.OK, msgspec.to_builtins(held), node, index)

    async def _take(
        self, context: Context, node: str, lock: str, session: str
    ) -> tuple[int, int | None]:
        """Acquire the lock; return its token and the index."""
        key, client = LOCKS + lock, context.client
        if context.rng.randrange(2):
            operation = op("lock", key, value=session.encode(), session=session)
            done = await keys.transact(client, node, [operation])
            return done.rows[0].lock_index, done.index
        params = {"acquire": session}
        index = await keys.put(client, node, key, session.encode(), params=params)
        try:
            row, _ = await keys.get(client, node, key)
        except Ended as ended:  # the lock was acquired, but its token is unknown
            raise Ended(Type.INFO, f"token not read: {ended.reason}", index) from ended
        if row is None or row.session != session:
            raise Ended(Type.INFO, "taken, and lost before the token was read", index)
        return row.lock_index, index

    async def _release(self, context: Context, node: str, invocation: Invocation) -> Completion:
        _state(context).lose()
        key = LOCKS + invocation.value["lock"]
        params = {"release": invocation.value["session"]}
        index = await keys.put(context.client, node, key, b"", params=params)
        return Completion(Type.OK, invocation.value, node, index)

    async def _renew(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Renew the session. If it has ended, forget it."""
        state, session = _state(context), invocation.value["session"]
        state.renew_at_s = _now() + RENEW_S / 3  # in case the renewal fails
        try:
            await write(context.client, node, "PUT", f"/v1/session/renew/{session}")
        except Ended as ended:
            if "not_found" in ended.reason:
                state.forget_session()
            raise
        state.renew_at_s = _now() + RENEW_S
        return Completion(Type.OK, invocation.value, node)

    async def _destroy(self, context: Context, node: str, invocation: Invocation) -> Completion:
        _state(context).forget_session()
        session = invocation.value["session"]
        response = await write(context.client, node, "PUT", f"/v1/session/destroy/{session}")
        return Completion(Type.OK, invocation.value, node, response.index)

    async def _guarded(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Write to the lock's resource with a token.

        It fails if a greater token was there before.
        """
        held = msgspec.convert(invocation.value, Held)
        key = RESOURCES + held.lock
        row, _ = await keys.get(context.client, node, key)
        highest = 0 if row is None else row.parsed(int)
        if highest > held.token:
            raise Ended(Type.FAIL, f"token {highest} was there before")
        write_token = op(
            "cas", key, value=b"%d" % held.token, index=0 if row is None else row.modify_index
        )
        operations = [write_token]
        if held == _state(context).held and context.rng.randrange(2):
            # The registry can also check that the session still holds the lock.
            operations.insert(0, op("check-session", LOCKS + held.lock, session=held.session))
        done = await keys.transact(context.client, node, operations)
        return Completion(Type.OK, invocation.value, node, done.index)

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.lock`."""
        return check_lock


def _state(context: Context) -> WorkerState:
    found: WorkerState = context.memory.setdefault("mind", WorkerState())
    return found


def _now() -> float:
    return asyncio.get_running_loop().time()


def _new_session(delay_s: int, ttl_s: int = TTL_S) -> Invocation:
    value: dict[str, Any] = {"session": "", "delay_s": delay_s, "ttl_s": ttl_s}
    return Invocation("session", value=value)


def _guarded(held: Held) -> Invocation:
    return Invocation("guarded", value=msgspec.to_builtins(held))
