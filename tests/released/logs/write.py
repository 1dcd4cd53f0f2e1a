"""Writes the logs of the sources in the current directory to a file. `record.py` runs it."""

import sys
from collections.abc import Iterable, Iterator
from itertools import product
from pathlib import Path
from random import Random

from raftreg.core import levels
from raftreg.core.apply import DECLARATIONS
from raftreg.core.commands import Command, encode
from tests.core import generated
from tests.released.logs import corpus
from tests.released.logs.corpus import Entry, Log
from tests.released.logs.written import SCRIPTS

#: Levels at which these sources propose commands. Version 0.5 has no oldest one.
LEVELS = range(getattr(levels, "OLDEST", levels.FIRST), levels.NEWEST + 1)
#: Logs for each type of command and each level, and as many in which the level rises.
SEEDS = 6
COMMANDS = 10


def written_logs() -> Iterator[Log]:
    """Yield each script at the last level before its change, and at the level of the change."""
    for script, changed_at in SCRIPTS.items():
        for level in (changed_at - 1, changed_at):
            if level in LEVELS:
                entries = [
                    each if isinstance(each, bytes | int) else encode(each)
                    for each in script(level)
                ]
                yield Log(f"{script.__name__} {level}", True, entries, *corpus.checksums(entries))


def generated_logs() -> Iterator[Log]:
    """Yield logs that stay at one level, and logs in which the level rises twice."""
    for kind, level, seed in product(generated.COMMAND_TYPES, (*LEVELS, "rising"), range(SEEDS)):
        rng = Random(name := f"{kind.__name__} {level} {seed}")
        steps = sorted(rng.choices(LEVELS, k=3)) if level == "rising" else [level]
        if DECLARATIONS[kind].level > steps[-1]:
            continue
        start = generated.preparation(rng.choice(generated.STARTS), steps[0])
        entries = [steps[0], *map(encode, start)]
        for step in steps:
            entries += [step, *_proposed(generated.script(rng, kind, COMMANDS), step)]
        if sums := _checksums(entries):
            yield Log(name, False, entries, *sums)


def _proposed(commands: Iterable[Command], level: int) -> list[Entry]:
    """Encode the commands that exist at a level. Newer fields stay: `apply` must ignore them."""
    return [encode(each) for each in commands if generated.proposed([each], level)]


def _checksums(entries: list[Entry]) -> tuple[bytes, bytes] | None:
    """Return the checksums of a log; None if the release itself fails on it, or after a restart.

    Below level 4, `apply` does not refuse the commands with a `Declaration.flaw`.
    """
    try:
        found = {corpus.checksums(entries, at) for at in range(len(entries) + 1)}
    except Exception:  # noqa: BLE001 - a flaw may raise anything
        return None
    return found.pop() if len(found) == 1 else None


if __name__ == "__main__":
    corpus.save(Path(sys.argv[1]), [*written_logs(), *generated_logs()])
