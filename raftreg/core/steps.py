"""Long work that a handler runs in slices (`raftreg.runtime.slices`), and `apply` at once."""

from collections.abc import Generator


def finished[T](steps: Generator[None, None, T]) -> T:
    """Run all steps, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result
