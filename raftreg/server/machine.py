"""The registry as a replicated state machine."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import itemgetter

import msgspec
import structlog

from raftreg.core import commands, compatibility, levels
from raftreg.core.apply import apply
from raftreg.core.changes import ALL, Replaced, Topic
from raftreg.core.expiry import absences
from raftreg.core.history.rules import HistoryRules
from raftreg.core.identity import is_new
from raftreg.core.results import Outcome, Refused, TxnResult, decode_outcome
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.state import State
from raftreg.core.view.delta import CatalogDelta
from raftreg.errors import RaftregError
from raftreg.raft.dedup import Forgotten
from raftreg.server import kept_results
from raftreg.server.access.bodies import is_uuid

_log = structlog.get_logger(__name__)
_KIND = itemgetter(0)
_ONLY_KEYS = frozenset({"kv"})

#: Arguments: changed topics, changed catalog rows, and the registry index.
Listener = Callable[[tuple[Topic, ...], tuple[CatalogDelta, ...], int], None]


class NewerCommand(RaftregError):
    """The log holds a command that this version does not know.

    Skipping it would make this server's state differ from the rest of the cluster.
    """

    code = "newer_command"


class RegistryMachine:
    """Applies commands to the state and tells listeners about changes.

    It implements `raftreg.raft.api.StateMachine`.

    Attributes:
        oldest_level: Lowest feature level at which this version writes.
        newest_level: Highest feature level that this version knows.
        state: The current state. A restore replaces the object.
        on_apply: Gets the index before each command, its bytes and its changes, and must not fail.
        on_snapshot: Is called before each snapshot, and must not fail.
        on_level: Is called after each entry that may have raised the feature level.
    """

    oldest_level = levels.OLDEST
    newest_level = levels.NEWEST

    def __init__(self) -> None:
        self.state = State()
        self.on_apply: Callable[[int, bytes, Sequence[Replaced]], None] = lambda *_: None
        self.on_snapshot: Callable[[], None] = lambda: None
        self.on_level: Callable[[], None] = lambda: None
        self._listeners: list[Listener] = []
        self._key_listeners: list[Listener] = []  # those that do not ignore keys
        self._topics: dict[Topic, None] = {}
        self._deltas: list[CatalogDelta] = []

    @property
    def size_bytes(self) -> int:
        """Size of the state, as the quota counts it."""
        return self.state.size_bytes

    @property
    def erased_index(self) -> int:
        """Registry index of the newest erasure of former values or rows; 0 if there was none."""
        rules = self.state.history
        return max(rules.erased_index, rules.of("catalog").erased_index)

    def on_change(self, listener: Listener, *, ignores_keys: bool = False) -> None:
        """Add a listener, called on the event loop after each log entry that changed something.

        If the topics contain `ALL`, anything may have changed, and the deltas are incomplete.
        A listener that raises an error is called again with `ALL`, so that it rebuilds what it
        derives from the state. If that fails too, the server stops: it could answer by outdated
        rights.

        Args:
            listener: The listener.
            ignores_keys: Do not call it for entries that change only single keys, as most do.
        """
        self._listeners.append(listener)
        if not ignores_keys:
            self._key_listeners.append(listener)

    def remove_listener(self, listener: Listener) -> None:
        """Remove a listener of `on_change`. No listener may call this."""
        self._listeners.remove(listener)
        if listener in self._key_listeners:
            self._key_listeners.remove(listener)

    def raise_level(self, level: int) -> None:
        """Set the feature level for the following commands.

        Only a new cluster keeps former values by itself: the users of an upgraded cluster believe
        that a deleted secret is gone.
        """
        state = self.state
        is_first, had_no_absences = state.level == levels.FIRST, state.former.no_absences
        state.level = level
        if is_first and is_new(state) and not state.former.no_history:
            state.history = HistoryRules(keeps_values=True)
        if had_no_absences:
            absences.restart(state)
        self.on_level()

    def apply(self, command: bytes, time_ms: int) -> Outcome:
        """Apply one command. Undecodable bytes are refused, and count as a command for the index.

        Raises:
            NewerCommand: Only a newer version knows the command. The server must stop.
        """
        try:
            decoded = commands.decode(command)
        except msgspec.DecodeError as error:
            return self._refuse_undecodable(command, error)
        if self.state.level < compatibility.ALL_FIELDS:
            decoded = compatibility.at_level(decoded, self.state.level)
        before = self.state.index
        applied = apply(self.state, decoded, time_ms)
        self.on_apply(before, command, applied.replaced)
        if applied.topics:
            self._topics.update(dict.fromkeys(applied.topics))
        if applied.deltas:
            self._deltas.extend(applied.deltas)
        return Outcome(applied.index, applied.result)

    def _refuse_undecodable(self, command: bytes, error: msgspec.DecodeError) -> Outcome:
        """Return the refusal of a damaged command; see `apply` for the error of an unknown one."""
        kind = commands.unknown_kind(command)
        if kind is not None:
            raise NewerCommand(
                f"the log holds a command of a newer version, {kind[:64]!r}: install the version "
                "that the other servers run and start this server again; its data is intact"
            ) from error
        self.state.index += 1
        self.on_apply(self.state.index - 1, command, ())
        _log.error("undecodable_command", index=self.state.index, reason=str(error))
        refused = Refused("undecodable", f"the command can't be decoded: {error}", 400)
        return Outcome(self.state.index, refused)

    def entry_applied(self, raft_index: int) -> None:
        """Tell the listeners about all changes of one log entry."""
        del raft_index
        if not self._topics:
            return
        topics, deltas = tuple(self._topics), tuple(self._deltas)
        self._topics.clear()
        self._deltas.clear()
        only_keys = not deltas and _ONLY_KEYS.issuperset(map(_KIND, topics))
        for listener in self._key_listeners if only_keys else self._listeners:
            try:
                listener(topics, deltas, self.state.index)
            except Exception:  # noqa: BLE001 - see `on_change`
                _log.exception("listener_failed", index=self.state.index)
                listener((ALL,), (), self.state.index)

    def snapshot(self) -> Iterator[bytes]:
        """Copy the tables now; encode them while the result is consumed."""
        self.on_snapshot()
        return encoding.snapshot(self.state)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state and tell the listeners that everything may have changed.

        Raises:
            SnapshotError: The snapshot is incomplete or damaged; the state is unchanged.
        """
        self.state = decoding.restore(chunks)
        self._topics.clear()
        self._deltas.clear()
        for listener in self._listeners:
            listener((ALL,), (), self.state.index)

    def has_ended(self, owner: str) -> bool:
        """Return whether an owner of request ids is a deleted token. Other owners are no UUIDs."""
        state = self.state
        is_unknown = owner not in state.acl.tokens and not state.former.keeps_ended_owners
        return is_unknown and is_uuid(owner)

    def has_data(self, result: Outcome) -> bool:
        """Return whether a result has the value of a key, or a row of the catalog."""
        items = result.result.results if isinstance(result.result, TxnResult) else ()
        return any(item.kv is None or item.kv.value for item in items)

    def result_bytes(self, result: Outcome) -> int:
        """Return an upper bound for the size of an encoded result."""
        return kept_results.result_bytes(result)

    def encode_result(self, result: Outcome | Forgotten) -> bytes:
        """Encode a result of `apply`, or the mark of one that was deleted."""
        return kept_results.encode_result(result)

    def decode_result(self, data: bytes) -> Outcome:
        """Decode a result of `apply`."""
        return decode_outcome(data)
