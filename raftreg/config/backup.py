"""Settings of scheduled backups."""

import msgspec

from raftreg.config.fields import Count, Seconds


class BackupSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Scheduled backups, which each server writes to its own disk.

    Attributes:
        dir: Directory for the backups of this server. If empty, it makes none. See
            docs/operations/backups.md.
        interval_s: Time between two backups.
        keep: Number of backups that are kept. Older ones are deleted.
    """

    dir: str = ""
    interval_s: Seconds = 6 * 3600.0
    keep: Count = 12
