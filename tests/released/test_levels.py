"""A released feature level is closed: its servers would not apply a rule that is added later."""

from __future__ import annotations

import subprocess
import sys

from tests.released.versions import LATEST
from tests.support.wheel import ROOT

PRINT_RULES = f"""
from raftreg.core import apply, compatibility, levels
from raftreg.core.compatibility import FIELDS

if hasattr(apply, "DECLARATIONS"):
    commands = [(kind, each.level) for kind, each in apply.DECLARATIONS.items()]
else:  # version 0.4
    commands = [(kind, compatibility.COMMANDS.get(kind, 0)) for kind in apply._HANDLERS]
rules = [each for each in vars(levels).items() if type(each[1]) is int and each[0] != "NEWEST"]
rules += [(kind.__name__, level) for kind, level in commands]
rules += [(kind.__name__, *field) for kind, fields in FIELDS.items() for field in fields.items()]
print(*(rule for rule in rules if rule[-1] <= {LATEST.level}), sep="\\n")
"""


def rules_in(tree):
    """Return the rules, commands and fields of the released levels in a source tree."""
    printed = subprocess.check_output([sys.executable, "-c", PRINT_RULES], cwd=tree, text=True)
    return set(printed.splitlines())


def test_a_new_rule_has_a_new_level():
    released = rules_in(LATEST.sources())
    assert {"('LIMITS', 2)", "('KVOp', 0)", "('Login', 3)"} <= released
    assert rules_in(ROOT) == released
