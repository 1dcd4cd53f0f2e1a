"""Counts the bytecodes that this thread executes."""

import asyncio
import gc
import os
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from sys import monitoring
from threading import get_ident
from types import CodeType

#: The simulator, and the handles of its event loop. uvloop and the kernel do their work in C.
_IGNORED = (f"{Path(__file__).parents[1]}{os.sep}", asyncio.events.__file__)
_TOOL = monitoring.PROFILER_ID

#: Bytecodes by the file and the name of a function.
Counts = Counter[tuple[str, str]]


def count(work: Callable[[], object]) -> Counts:
    """Call `work`, and return the bytecodes of each function, without those of its callees.

    Files in tests/ do not count, but the functions that they call do. Other threads do not count.
    The garbage collector is off meanwhile, since it would run finalizers of earlier work.
    """
    counts, thread = Counts(), get_ident()

    def on_instruction(code: CodeType, _offset: int) -> object:
        if code.co_filename.startswith(_IGNORED):
            return monitoring.DISABLE
        if get_ident() == thread:
            counts[code.co_filename, code.co_qualname] += 1
        return None

    collects = gc.isenabled()
    gc.disable()
    monitoring.use_tool_id(_TOOL, "bytecodes")
    monitoring.register_callback(_TOOL, monitoring.events.INSTRUCTION, on_instruction)
    monitoring.set_events(_TOOL, monitoring.events.INSTRUCTION)
    try:
        work()
    finally:
        monitoring.free_tool_id(_TOOL)
        if collects:
            gc.enable()
    return counts
