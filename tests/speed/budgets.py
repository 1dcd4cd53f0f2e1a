"""The stored bytecodes of each operation, and the rule that compares a count with them."""

import json
import sys
from collections.abc import Mapping
from pathlib import Path

PATH = Path(__file__).with_name("budgets.json")
TOLERANCE_PERCENT = 3
#: Each minor version of Python compiles to other bytecodes.
PYTHON = "3.14"
ARE_COMPARABLE = f"{sys.version_info.major}.{sys.version_info.minor}" == PYTHON


def load() -> dict[str, int]:
    """Return the budgets by the name of the operation."""
    return json.loads(PATH.read_text())


def store(budgets: Mapping[str, int]) -> None:
    """Replace all budgets."""
    PATH.write_text(json.dumps(budgets, indent=2) + "\n")


def objection(name: str, count: int, budget: int | None) -> str:
    """Return what is wrong with a count, and the remedy; "" if it is within the tolerance."""
    command = f"`python -m tests.speed --store {name}`"
    if budget is None:
        return f"{name} has no budget. Store it with {command}."
    if abs(count - budget) * 100 <= budget * TOLERANCE_PERCENT:
        return ""
    found = f"{name} takes {count:,} bytecodes, and its budget is {budget:,}."
    if count < budget:
        return f"{found} Store the gain with {command}."
    profile = f"`python -m tests.speed --profile {name}`"
    return f"{found} Find the cause with {profile}. If the cost is needed, store it with {command}."
