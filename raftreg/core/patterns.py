r"""Regular expressions of clients, matched by RE2 in time linear to the text.

Compiling takes about half a microsecond for each instruction of the program, and a short pattern
can have a long program: `\\pL{40}` has 48,000 instructions. So all patterns of a request share a
budget. Stored patterns were checked when they were written, and are compiled without one.

An agent loads RE2, which takes 3 MiB, for its first expression; each function here may then raise
`NotLoaded`. Servers and proxies load it at their start.

Python's `re` backtracks, so ten characters could block a server for hours. RE2 also has the syntax
of Go, in which clients write: https://github.com/google/re2/wiki/Syntax.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from math import prod
from typing import Any, Final

from raftreg.caches import KIB, MIB, memo
from raftreg.errors import InvalidRequest
from raftreg.runtime.late_imports import late_import

PATTERN_MEMORY_BYTES_MAX: Final = 1 << 20
#: Usual memory of a pattern besides its program. RE2 does not tell how much its matches have added.
_PATTERN_BYTES: Final = 16 * KIB
#: Instructions of all patterns of a filter or an event, and of those of configuration entries.
INSTRUCTIONS_MAX: Final = 10_000
ENTRY_INSTRUCTIONS_MAX: Final = 40_000
#: Work of matching one row or name, in steps of some nanoseconds; see `steps_per_char`.
STEPS_MAX: Final = 2_000_000
#: RE2 gives up early with this much memory, at about 10,000 instructions.
_TRIAL_BYTES: Final = 192 * 1024
_PATTERN_INSTRUCTIONS_MIN: Final = 100
_UNICODE_CLASS_INSTRUCTIONS: Final = 600
_UNICODE_CLASS: Final = re.compile(r"\\[pP]")
_REPEAT: Final = re.compile(r"\{(?:\d+,)?(\d{1,4}),?\}")
_SHOWN_CHARS_MAX: Final = 200


@dataclass(slots=True)
class _Budget:
    instructions_max: int
    used: int = 0
    #: Of all filters in the request; `raftreg.schema.filter` counts them.
    comparisons: int = 0

    def spend(self, instructions: int) -> None:
        self.used += instructions
        if self.used > self.instructions_max:
            raise InvalidRequest(
                "the regular expressions of this request are too large: together they may have "
                f"{self.instructions_max} instructions (\\pL has 1200, .{{100}} has 900)"
            )


_budget: ContextVar[_Budget | None] = ContextVar("pattern budget", default=None)


@contextmanager
def pattern_budget(instructions_max: int = INSTRUCTIONS_MAX) -> Iterator[_Budget]:
    """Let all calls of `check_pattern` share a budget; inside of another budget, that one."""
    budget = _budget.get() or _Budget(instructions_max)
    token = _budget.set(budget)
    try:
        yield budget
    finally:
        _budget.reset(token)


def check_pattern(text: str) -> None:
    """Check an expression in a request, and charge it to the present budget, or to one of its own.

    Raises:
        InvalidRequest: The expression is invalid, or the budget is used up.
    """
    with pattern_budget() as budget:
        # RE2's parser has no limit of its own, so its work is estimated first.
        least = _PATTERN_INSTRUCTIONS_MIN + len(text) // 4
        least += _UNICODE_CLASS_INSTRUCTIONS * len(_UNICODE_CLASS.findall(text))
        least += sum(map(int, _REPEAT.findall(text)))
        budget.spend(least)
        budget.spend(max(_instructions(text) - least, 0))


@memo("patterns", 32 * KIB)
def _instructions(text: str) -> int:
    size: int = _compiled(text, _TRIAL_BYTES).programsize
    return size


def pattern_bytes(pattern: Any) -> int:
    """Estimate the memory of a compiled expression."""
    size: int = _PATTERN_BYTES + 3 * len(pattern.pattern) + 24 * pattern.programsize
    return size


@memo("patterns", MIB, lambda _, found: pattern_bytes(found))
def compile_pattern(text: str) -> Any:
    """Compile an expression that is stored, or that `check_pattern` has accepted.

    Raises:
        InvalidRequest: The expression is invalid or needs too much memory.
    """
    return _compiled(text, PATTERN_MEMORY_BYTES_MAX)


def search(pattern: str, text: str) -> Any:
    """Return the first match of a stored expression; None also if that needs too much work."""
    if steps_per_char(pattern) * len(text) > STEPS_MAX:
        return None
    return compile_pattern(pattern).search(text)


@memo("patterns", 32 * KIB)
def steps_per_char(text: str) -> int:
    """Return the most work for each character that an expression is matched with.

    The work is the number of places in the expression at which a match can be at the same time.
    Most matches need far less.
    """
    size: int = compile_pattern(text).programsize
    return min(size, (len(text) + 1) * prod(max(int(count), 1) for count in _REPEAT.findall(text)))


def _compiled(text: str, memory_bytes_max: int) -> Any:
    with late_import("RE2"):
        import re2  # noqa: PLC0415
    options = re2.Options()
    options.max_mem = memory_bytes_max
    options.log_errors = False
    try:
        return re2.compile(text, options)
    except re2.error as error:
        reason = error.args[0].decode() if isinstance(error.args[0], bytes) else str(error)
        shown = text[:_SHOWN_CHARS_MAX]
        raise InvalidRequest(f'Failed to compile regular expression "{shown}": {reason}') from error
    finally:
        re2.purge()  # the library has a cache of its own
