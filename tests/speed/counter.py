"""Counts the bytecodes that this thread executes."""

import asyncio
import gc
import os
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

#: The simulator, and the handles of its event loop. uvloop and the kernel do their work in C.
_IGNORED = (f"{Path(__file__).parents[1]}{os.sep}", asyncio.events.__file__)

#: Bytecodes by the file and the name of a function.
Counts = Counter[tuple[str, str]]


def count(work: Callable[[], object]) -> Counts:
    """Call `work`, and return the bytecodes of each function, without those of its callees.

    Files in tests/ do not count, but the functions that they call do. Other threads do not count.
    The garbage collector is off meanwhile, since it would run finalizers of earlier work.
    """
    counts = Counts()

    def on_call(frame: FrameType, _event: str, _argument: Any) -> Any:
        if frame.f_code.co_filename.startswith(_IGNORED):
            return None
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return on_event

    def on_event(frame: FrameType, event: str, _argument: Any) -> Any:
        if event == "opcode":
            code = frame.f_code
            counts[code.co_filename, code.co_qualname] += 1
        return on_event

    tracer, collects = sys.gettrace(), gc.isenabled()
    gc.disable()
    sys.settrace(on_call)
    try:
        work()
    finally:
        sys.settrace(tracer)
        if collects:
            gc.enable()
    return counts
