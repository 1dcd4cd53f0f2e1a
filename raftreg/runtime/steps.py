"""Work that grows with the registry, in a form that its caller can interrupt. Pure.

`raftreg.runtime.slices` runs it on the event loop.
"""

from collections.abc import Generator

#: A generator that yields after each row, and returns the result.
type Steps[T] = Generator[None, None, T]


def at_once[T](steps: Steps[T]) -> T:
    """Run all steps: of a job that is known to be short, or of a command in `apply`."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result
