"""Propose commands with a time limit, and turn their outcomes into responses."""

import asyncio
import hashlib
import math
from contextlib import suppress
from uuid import UUID

from aiohttp import web
from msgspec.structs import replace

from raftreg.core import commands, levels
from raftreg.core.apply import DECLARATIONS
from raftreg.core.commands import Command
from raftreg.core.history.origin import Actor, Origin, RowActors, signed
from raftreg.core.limits.effort import ENTRY_MAX
from raftreg.core.results import Outcome, Refused
from raftreg.errors import InvalidRequest, NotProposed, RaftregError, Rejected, UnknownOutcome
from raftreg.http.access.permissions import Authorization, authorization_of
from raftreg.http.overload.admission import BURST_S, WAITING_KEPT
from raftreg.http.overload.signs import Overloaded
from raftreg.http.params import parse_uint
from raftreg.raft.api import ReplicaAPI, RequestId
from raftreg.raft.dedup import owned
from raftreg.raft.entries import BATCH_BYTES_MAX, BATCH_PROPOSALS_MAX
from raftreg.runtime.clock import Clock
from raftreg.server.history.actors import actor_of
from raftreg.server.limits.quota import Quota
from raftreg.server.machine import RegistryMachine

REQUEST_ID_HEADER = "X-Raftreg-Request-Id"
PROPOSER_CHARS_MAX = 64
#: Time limit for the changes that a leader makes by itself.
PROPOSAL_TIMEOUT_S = 5.0
#: As long as a proposal waits for a leader.
_LEADER_WAIT_S = 4.0
#: Time for a new leader to raise the feature level to `levels.OLDEST`.
_RAISE_WAIT_S = 1.0
_RAISE_POLL_S = 0.01
#: Log entries that the writes in flight may fill. Each takes a round of replication.
ENTRIES_MAX = 4.0


class RefusedByRules(RaftregError):
    """The state machine refused the command.

    Args:
        refused: The refusal; gives code, status and text of this error.
    """

    def __init__(self, refused: Refused) -> None:
        super().__init__(refused.message)
        # Other errors have these as class attributes; here they depend on the refusal.
        self.code = refused.code  # type: ignore[misc]
        self.http_status = refused.http_status  # type: ignore[misc]


class WritesInFlight:
    """Limits the writes that wait for the log, so that none waits long.

    As for requests (`raftreg.http.overload.admission`), a short burst or a few clients are not
    limited.
    """

    def __init__(self) -> None:
        self._count = 0
        self._entries = 0.0
        self._full_since_s = math.inf

    def add(self, entries: float, *, urgent: bool = False) -> None:
        """Count a write that fills this share of a log entry. An urgent one is never refused.

        Raises:
            Overloaded: The writes in flight have been above the limit for `BURST_S`.
        """
        if self._entries > ENTRIES_MAX and self._count > WAITING_KEPT and not urgent:
            now_s = asyncio.get_running_loop().time()
            self._full_since_s = min(self._full_since_s, now_s)
            if now_s - self._full_since_s >= BURST_S:
                raise Overloaded("it gets more writes than the cluster can commit")
        self._count += 1
        self._entries += entries

    def remove(self, entries: float) -> None:
        """Take back `add`, when the write has ended."""
        self._count -= 1
        self._entries -= entries
        if self._entries < ENTRIES_MAX / 8:
            self._full_since_s = math.inf


class Writes:
    """Proposes commands.

    Args:
        replica: Replicates the commands.
        machine: Gives the feature level of the cluster.
        timeout_s: Longest wait for an outcome, in seconds.
        quota: Refuses commands that would grow the store too far.
        clock: Dates the commands, for the history.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        timeout_s: float,
        quota: Quota,
        clock: Clock,
    ) -> None:
        self._wall = clock.wall
        self._quota = quota
        self._in_flight = WritesInFlight()
        self._replica = replica
        self._machine = machine
        self._timeout_s = timeout_s

    async def run(
        self,
        request: web.Request,
        command: Command,
        attempt: int = 0,
        *,
        urgent: bool = False,
        rows: RowActors = (),
    ) -> Outcome:
        """Propose the command of a request, under the request's id if it has one.

        Args:
            request: The request.
            command: The command.
            attempt: Number of commands of this request that were refused before. Each attempt has
                an id of its own: under the same id, the first refusal would be the outcome of all.
            urgent: See `propose`.
            rows: See `propose`.

        Raises:
            InvalidRequest: The request id is malformed.
            RefusedByRules: The state machine refused the command, or would for a limit.
            NoLeader, NotProposed, Overloaded, StoreFull, TooLarge: Nothing was proposed.
            UnknownOutcome: The command was proposed and may still take effect.
        """
        request_id = self.id_of(request, attempt)
        return await self.propose(command, actor_of(request), request_id, urgent=urgent, rows=rows)

    def id_of(self, request: web.Request, attempt: int = 0) -> RequestId | None:
        """Return the `request_id` of a request; None if it has none."""
        if (text := request.headers.get(REQUEST_ID_HEADER)) is None:
            return None
        return self.request_id(text, authorization_of(request), attempt)

    def request_id(self, text: str, access: Authorization, attempt: int = 0) -> RequestId:
        """Return the id for `propose`, from the header of a request; see `run`.

        The id belongs to the caller's token.
        """
        request_id = parse_request_id(text)
        proposer = request_id.proposer
        if attempt:
            proposer = f"{proposer[: PROPOSER_CHARS_MAX - 4]}+{attempt}"
        return replace(request_id, proposer=owned(id_owner(access), proposer))

    async def propose(
        self,
        command: Command,
        actor: Actor,
        request_id: RequestId | None = None,
        *,
        urgent: bool = False,
        rows: RowActors = (),
    ) -> Outcome:
        """Propose a command; see `run` for more errors.

        Args:
            command: The command.
            actor: The token or the cause behind it, for the history.
            request_id: Makes a repeated request take effect only once; None if nobody repeats it.
            urgent: Propose it even if too many writes wait for the log.
            rows: Actors of single rows.

        Raises:
            Rejected: The cluster's feature level is too low for this command; nothing was proposed.
        """
        declared = DECLARATIONS[type(command)]
        if self._machine.state.level < levels.NEWEST:
            await self.require_level(declared.level)
        state = self._machine.state
        refused = declared.refusal(state, command) or declared.flaw_refusal(state, command)
        if refused is not None:
            raise RefusedByRules(refused)
        data = signed(commands.encode(command), Origin(int(self._wall() * 1000), actor, rows))
        load = declared.effort(state, command) / ENTRY_MAX
        entries = max(load, len(data) / BATCH_BYTES_MAX, 1 / BATCH_PROPOSALS_MAX)
        self._in_flight.add(entries, urgent=urgent)
        reserved_bytes = 0
        try:
            reserved_bytes = self._quota.reserve(command, len(data))
            outcome = await self._replica.propose(
                data, timeout_s=self._timeout_s, request_id=request_id, load=load
            )
        finally:
            self._quota.release(reserved_bytes)
            self._in_flight.remove(entries)
        if not isinstance(outcome, Outcome):
            raise UnknownOutcome(
                "this request id was used before and its result is no longer kept: the write may "
                "have taken effect"
            )
        if isinstance(outcome.result, Refused):
            raise RefusedByRules(outcome.result)
        return outcome

    async def require_level(self, needed: int) -> None:
        """Refuse a write below a feature level, and any write below `levels.OLDEST`.

        A server that has just started may not have applied the cluster's level yet, and a new
        leader raises it. The write waits briefly for both.
        """
        machine = self._machine
        if machine.state.level < levels.OLDEST:
            await self._replica.read_index(min(self._timeout_s, _LEADER_WAIT_S))
            with suppress(TimeoutError):
                async with asyncio.timeout(min(self._timeout_s, _RAISE_WAIT_S)):
                    while machine.state.level < levels.OLDEST:  # noqa: ASYNC110 - once per cluster
                        await asyncio.sleep(_RAISE_POLL_S)
        if (level := machine.state.level) < levels.OLDEST:
            raise NotProposed(
                f"the cluster is at feature level {level}, and this server writes from level "
                f"{levels.OLDEST} on; try again later. If this lasts, see `raftreg status`"
            )
        if needed > level:
            raise Rejected(
                f"this request needs feature level {needed}, but the cluster is at {level}: "
                "upgrade all servers, and remove feature_level_max from their settings"
            )


async def propose_in_term(
    replica: ReplicaAPI,
    command: Command,
    term: int,
    origin: Origin,
    work: int = 1,
    timeout_s: float = PROPOSAL_TIMEOUT_S,
) -> Outcome:
    """Propose a change that a leader makes by itself. It only takes effect in the leader's term.

    `term` comes from `Leadership`, which has waited for `levels.OLDEST`. `work` is the command's
    `effort`. A refusal by the state machine is a result, not an error.

    Raises:
        RaftregError: The command was perhaps not applied.
    """
    data = signed(commands.encode(command), origin)
    outcome: Outcome = await replica.propose(
        data, timeout_s=timeout_s, in_term=term, load=work / ENTRY_MAX
    )
    return outcome


def write_head(outcome: Outcome) -> bytes:
    """Return the header line with the index at which a write took effect.

    For a written key this is its ModifyIndex. For a condition that did not hold it is the index at
    which it was checked.
    """
    return b"X-Consul-Index: %d\r\n" % outcome.index


def id_owner(access: Authorization) -> str:
    """Return the owner of a request's id: the accessor of its token; "-" if there is none."""
    principal = access.principal
    return "-" if principal is None else principal.accessor or "-"


def stored_request_id(request: web.Request) -> str:
    """Return the id of a request with its owner; "" without one.

    A handler that decides before it proposes stores this in its row, to recognize a repetition.

    Raises:
        InvalidRequest: The id is malformed.
    """
    given = request.headers.get(REQUEST_ID_HEADER)
    if not given:
        return ""
    parse_request_id(given)
    return f"{id_owner(authorization_of(request))}/{given}"


def repeatable_id(request: web.Request, *names: str) -> str:
    """Return a UUID that is the same in each repetition of a request; "" without a request id.

    A handler gives it to the new row with these names if the command's result does not name the
    row. It can be guessed, so it must not be a secret. Raises as `stored_request_id`.
    """
    if not (request_id := stored_request_id(request)):
        return ""
    without_low = request_id.rpartition("/")[0]
    digest = hashlib.sha256(ascii((without_low, names)).encode()).digest()
    return str(UUID(bytes=digest[:16], version=4))


def parse_request_id(text: str) -> RequestId:
    """Parse `<proposer>/<sequence>/<low>`.

    Raises:
        InvalidRequest: The text is malformed.
    """
    parts = text.split("/")
    wrong = f"Invalid {REQUEST_ID_HEADER}: it must be <proposer>/<sequence>/<low>"
    if len(parts) != 3 or not 0 < len(parts[0]) <= PROPOSER_CHARS_MAX or not parts[0].isascii():
        raise InvalidRequest(wrong)
    sequence, low = parse_uint(parts[1], wrong), parse_uint(parts[2], wrong)
    if not 0 < sequence < 1 << 63 or low > sequence:
        raise InvalidRequest(wrong)
    return RequestId(parts[0], sequence, low)
