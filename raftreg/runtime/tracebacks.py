"""Ends the reference cycles of handled errors (ADR 54).

A future, stream or connection keeps its error. The error's traceback has the frames that it has
passed, and their variables lead back to that object. So the last handler drops the traceback.
"""

import asyncio


def without_frames[E: BaseException | None](error: E) -> E:
    """Drop the tracebacks of an error and of its causes, and return it."""
    chain: list[BaseException | None] = [error]
    seen = set()
    while chain:
        if (each := chain.pop()) is not None and id(each) not in seen:
            seen.add(id(each))
            each.__traceback__ = None
            chain += (each.__cause__, each.__context__)
    return error


def forget_cancellation(task: asyncio.Task[object]) -> None:
    """Take the `CancelledError` from a finished task that nobody awaits."""
    if task.cancelled():
        with Ignored(asyncio.CancelledError):
            task.result()


class Ignored:
    """Like `contextlib.suppress`, but it drops the tracebacks of the error."""

    def __init__(self, *kinds: type[BaseException]) -> None:
        self._kinds = kinds

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if is_ignored := isinstance(error, self._kinds):
            without_frames(error)
        return is_ignored
