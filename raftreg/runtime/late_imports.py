"""Imports in a running process, of code that most hosts never use.

Such an import can fail where one at the start would not: file descriptors or memory have run out.
Then only the request fails, and the next one tries again. `raftreg_cli.imports` must list the code,
so that it also loads after the installation has changed.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from raftreg.errors import NotProposed


class NotLoaded(NotProposed):
    """A module could not be imported. The request had no effect, so a retry is safe."""


@contextmanager
def late_import(name: str) -> Iterator[None]:
    """Raise `NotLoaded` if the imports in the block fail. `name` is for its message."""
    try:
        yield
    except (ImportError, OSError, MemoryError) as error:
        raise NotLoaded(f"can't load {name}: {str(error) or 'out of memory'}") from error
