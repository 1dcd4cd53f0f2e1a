"""A released feature level is closed: its servers would not apply a rule that is added later."""

import subprocess
import sys

from tests.released.versions import LATEST
from tests.support.wheel import ROOT

PRINT_RULES = f"""
from raftreg.core import apply, compatibility, levels

rules = [each for each in vars(levels).items() if type(each[1]) is int]
rules += [(kind.__name__, each.level) for kind, each in apply.DECLARATIONS.items()]
for key, value in compatibility.FIELDS.items():
    if isinstance(value, dict):  # version 0.5
        rules += [(f"{{key.__name__}}.{{name}}", level) for name, level in value.items()]
    else:
        rules.append((f"{{key[0].__name__}}.{{key[1]}}", value))
print(*(name for name, level in rules if level <= {LATEST.level}))
"""


def rules_in(tree):
    """Return the names of the rules, commands and fields of released levels in a source tree."""
    printed = subprocess.check_output([sys.executable, "-c", PRINT_RULES], cwd=tree, text=True)
    return set(printed.split())


def test_a_new_rule_has_a_new_level():
    own, released = rules_in(ROOT), rules_in(LATEST.sources())
    assert {"FIRST", "KVOp", "Login", "Session.owner"} <= own
    assert own - {"OLDEST"} <= released
