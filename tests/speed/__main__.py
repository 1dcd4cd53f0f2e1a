"""Count the bytecodes of operations, and compare them with their budgets."""

import argparse
import sys
from pathlib import Path

from tests.speed import budgets
from tests.speed.counter import Counts
from tests.speed.operations import OPERATIONS, measure


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.speed", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(OPERATIONS))
    parser.add_argument("--store", action="store_true", help="make the counts the new budgets")
    parser.add_argument("--profile", action="store_true", help="list the costliest functions")
    parser.add_argument("--top", type=int, default=40, help="length of that list (default: 40)")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.names if name not in OPERATIONS]:
        parser.error(f"no operation {unknown[0]}; there are {', '.join(OPERATIONS)}")
    if arguments.store and not budgets.ARE_COMPARABLE:
        parser.error(f"budgets are stored with Python {budgets.PYTHON}")
    return arguments


def _say(line: str) -> None:
    print(line, flush=True)  # noqa: T201 - the output of this command


def _profile(counts: Counts, top: int) -> None:
    for (file, function), count in counts.most_common(top):
        place = "/".join(Path(file).parts[-3:])
        _say(f"  {count:>9,} {count / counts.total():>6.1%}  {function}  {place}")


def main() -> int:
    """Print the counts; return 1 if one of them is not within its budget."""
    arguments, stored = _arguments(), budgets.load()
    known = stored if budgets.ARE_COMPARABLE else {}
    totals: dict[str, int] = {}
    _say(f"{'operation':<20} {'bytecodes':>10} {'budget':>10} {'change':>8}")
    for name in arguments.names or OPERATIONS:
        counts = measure(name)
        total = totals[name] = counts.total()
        beside = f" {known[name]:>10,} {total / known[name] - 1:>+8.1%}" if name in known else ""
        _say(f"{name:<20} {total:>10,}{beside}")
        if arguments.profile:
            _profile(counts, arguments.top)
    if arguments.store:
        stored |= totals
        budgets.store({name: stored[name] for name in OPERATIONS if name in stored})
        return 0
    if not budgets.ARE_COMPARABLE:
        _say(f"The budgets only hold for Python {budgets.PYTHON}.")
        return 0
    objections = [
        budgets.objection(name, total, stored.get(name)) for name, total in totals.items()
    ]
    for objection in filter(None, objections):
        _say(objection)
    return int(any(objections))


if __name__ == "__main__":
    sys.exit(main())
