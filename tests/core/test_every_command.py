"""What must hold after each member of `Command`, whatever it holds.

`HYPOTHESIS_PROFILE=thorough` tries twenty times as many seeds.
"""

from random import Random
from typing import Any

import msgspec
import pytest

from raftreg.core import levels
from raftreg.core.apply import DECLARATIONS, apply
from raftreg.core.commands import Command
from raftreg.core.results import Outcome, Refused, decode_outcome, encode_outcome
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.snapshots.tables import Table
from tests.core import generated
from tests.support.properties import examples

STEPS = 10
SEEDS = 24
EFFECTS = 5
#: Each type takes effect with more than one seed in ten, so chance does not use these up.
MORE_SEEDS_MAX = 1_000
#: Attributes that may differ between servers. Only lock delays that have passed do.
LOCAL = {
    "generation",
    "generation_without_logins",
    "removed_index",
    "lock_delays_kept",
    "lock_delays",
    "on_hold",
    "decoding",
    "_digest",
    "writes",
    "_sorted",
    "_derived",
    "_last_edit",
    "validated",
}
_encode = msgspec.msgpack.Encoder().encode


def assert_equal(one: Any, other: Any, path: str = "state") -> None:
    """Compare all attributes at any depth, so also indexes and sizes that no snapshot has."""
    if isinstance(one, msgspec.Struct):
        assert one == other or _encode(one) == _encode(other), path  # NaN, or a tuple in a body
        return
    names = getattr(one, "__dict__", None) or getattr(one, "__slots__", ())
    for name in names:
        if name not in LOCAL:
            assert_equal(getattr(one, name), getattr(other, name), f"{path}.{name}")
    if one == other:
        return
    if isinstance(one, dict):
        assert one.keys() == other.keys(), path
        for key in one:
            assert_equal(one[key], other[key], f"{path}[{key!r}]")
    else:
        assert names or repr(one) == repr(other), path


class Servers:
    """A server that runs all the time, and one that starts from a snapshot after each command."""

    def __init__(self, image: bytes) -> None:
        self.state, self._restarted = restore([image]), restore([image])
        self._rows = _rows(list(snapshot(self.state)))

    def apply(self, command: Command, passed_ms: int = 0) -> bool:
        """Apply a command to both, assert the properties, and return whether it took effect.

        An effect is a changed row, or a text as the result: a claim has no other.
        """
        time_ms = self.state.time_ms + passed_ms
        applied, again = (apply(each, command, time_ms) for each in (self.state, self._restarted))
        result = applied.result
        outcome = encode_outcome(Outcome(applied.index, result))
        assert outcome == encode_outcome(Outcome(again.index, again.result))
        assert outcome == encode_outcome(decode_outcome(outcome))
        frames = list(snapshot(self.state))
        assert frames == list(snapshot(self._restarted))
        self._restarted = restore(frames)
        assert_equal(self.state, self._restarted)
        before, self._rows = self._rows, _rows(frames)
        if isinstance(result, Refused):
            assert self._rows == before
            assert not applied.topics
        return self._rows != before or isinstance(result, str)


def _rows(frames: list[bytes]) -> list[bytes]:
    """Return the frames that neither time nor a refusal changes."""
    others = (Table.HEADER, Table.LOCK_DELAYS, Table.STAGED, Table.TRAILER)
    return [frame for frame in frames if frame[0] not in others]


def walk(kind: type, seed: int) -> bool:
    """Apply a script for a type of command; return whether the type took effect."""
    rng = Random(f"{kind.__name__} {seed}")
    level = rng.choice((levels.NEWEST, rng.randint(DECLARATIONS[kind].level, levels.NEWEST)))
    servers, took_effect = Servers(generated.prepared(rng.choice(generated.STARTS), level)), False
    for command in generated.proposed(generated.script(rng, kind, STEPS), level):
        declared = DECLARATIONS[type(command)]
        print(f"seed {seed}, level {level}: {command}")  # noqa: T201 - shown after a failure
        declared.growth(servers.state, command)
        declared.purpose(command)
        assert declared.effort(servers.state, command) >= 1
        changed = servers.apply(command, rng.choice((0, 1, 15_000)))
        took_effect |= changed and type(command) is kind
    return took_effect


@pytest.mark.parametrize("kind", generated.COMMAND_TYPES)
def test_a_command_leaves_the_same_state_on_all_servers(kind: type) -> None:
    """It never raises, and it takes effect: the seeds go on until it has done so several times."""
    effects = 0
    for seed in range(examples(SEEDS) + MORE_SEEDS_MAX):
        effects += walk(kind, seed)
        if seed >= examples(SEEDS) and effects >= EFFECTS:
            return
    pytest.fail(f"{kind.__name__} took effect {effects} times: add rows or a model to generated.py")
