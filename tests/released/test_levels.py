"""A released feature level is closed: its servers would not apply a rule that is added later."""

import subprocess
import sys
from random import Random

import msgspec

from raftreg.core.commands import encode
from tests.core import generated
from tests.released.versions import LATEST
from tests.support.properties import examples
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


#: Prints a line for each log. The trailer of a snapshot also names newer tables, and is left out.
REPLAY = """
import sys, zlib, msgspec
from raftreg.server.machine import RegistryMachine

for level, log in msgspec.msgpack.decode(sys.stdin.buffer.read()):
    machine = RegistryMachine()
    machine.raise_level(level)
    try:
        for number, command in enumerate(log):
            print(zlib.crc32(machine.encode_result(machine.apply(command, number * 100))), end=" ")
        print([(frame[0], zlib.crc32(frame)) for frame in list(machine.snapshot())[:-1]])
    except Exception as error:
        print(type(error))
"""


def rules_in(tree):
    """Return the rules, commands and fields of the released levels in a source tree."""
    printed = subprocess.check_output([sys.executable, "-c", PRINT_RULES], cwd=tree, text=True)
    return set(printed.splitlines())


def test_a_new_rule_has_a_new_level():
    released = rules_in(LATEST.sources())
    assert {"('LIMITS', 2)", "('KVOp', 0)", "('Login', 3)"} <= released
    assert rules_in(ROOT) == released


def test_both_versions_make_the_same_of_a_log():
    """Generated commands give the same results and snapshots at each released level."""
    rng, logs = Random(0), []
    for kind in generated.COMMAND_TYPES * examples(20):
        level = rng.choice((LATEST.level, rng.randint(0, LATEST.level)))
        commands = generated.preparation(rng.choice(generated.STARTS), level)
        commands += generated.proposed(generated.script(rng, kind, 10), level)
        logs.append((level, list(map(encode, commands))))
    program, data = [sys.executable, "-c", REPLAY], msgspec.msgpack.encode(logs)
    released, own = (
        subprocess.check_output(program, cwd=tree, input=data).splitlines()
        for tree in (LATEST.sources(), ROOT)
    )
    assert sum(line.endswith(b"]") for line in released) > 0.9 * len(logs)
    for log, expected, found in zip(logs, released, own, strict=True):
        assert found == expected, log
