"""Description of a planted bug."""

from collections.abc import Callable
from typing import Any

import msgspec


class Bug(msgspec.Struct, frozen=True, kw_only=True):
    """A known bug, and the run that detects it.

    Attributes:
        name: Name on the command line.
        what: Effect of the bug.
        patch: Patches the classes of this process; call it once, before raftreg runs.
        workload, nemesis: The run that detects it.
        kinds: Anomalies that reveal it. A crash reveals it, too.
        options: Arguments of the workload.
        time_limit_s, rate, concurrency, nodes: Other settings of the run.
    """

    name: str
    what: str
    patch: Callable[[], None]
    workload: str
    nemesis: str
    kinds: frozenset[str]
    options: dict[str, Any] = {}
    time_limit_s: float = 12.0
    rate: float = 150.0
    concurrency: int = 8
    nodes: int = 3


def replace(owner: object, name: str, by: object) -> None:
    """Replace an attribute of a class or module.

    Raises:
        AttributeError: The attribute does not exist, so the bug would have no effect.
    """
    getattr(owner, name)
    setattr(owner, name, by)
