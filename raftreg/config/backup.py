"""Settings of scheduled backups."""

from __future__ import annotations

import msgspec

from raftreg.config.fields import Count, Seconds


class BackupSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of scheduled backups, the table `[backup]`.

    Attributes:
        dir: Directory for the backups of this server; "": it makes none.
        interval_s: Time between two backups.
        keep: Number of backups that are kept.
    """

    dir: str = ""
    interval_s: Seconds = 6 * 3600.0
    keep: Count = 12
