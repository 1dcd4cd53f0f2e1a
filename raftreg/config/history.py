"""Settings of the history of changes."""

from typing import Annotated

import msgspec


class HistorySettings(msgspec.Struct, frozen=True, kw_only=True):
    """The history of changes, which each server writes to its own disk.

    Attributes:
        bytes_max: Size of its files. Without this setting 1 GiB, and at most a tenth of the disk.
            0 turns the history off and deletes it. See docs/operations/storage.md#history.
        skip_values: Prefixes of the keys whose former values are never kept, the same on all
            servers. A deletion by a shorter prefix is refused while such keys exist.
    """

    bytes_max: Annotated[int, msgspec.Meta(ge=0)] | None = None
    skip_values: tuple[str, ...] = ("vault/",)
