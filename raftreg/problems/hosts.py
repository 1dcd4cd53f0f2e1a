"""JSON of the hosts that are missing or drained, as a part of the list of problems."""

import msgspec


class DrainedJson(msgspec.Struct, frozen=True, rename="pascal"):
    """A host that `raftreg maint` has taken out. `State` is `alive`, `silent` or `stopped`."""

    node: str
    state: str
    reason: str


class HostsJson(msgspec.Struct, frozen=True, rename="pascal"):
    """Hosts that the caller may read. The catalog lacks the `Missing` and the stopped ones."""

    missing: int = 0
    drained: tuple[DrainedJson, ...] = ()
