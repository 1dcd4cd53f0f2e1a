"""Size and quota of the store, and the texts about them."""

import msgspec


class StoreUsage(msgspec.Struct, frozen=True, kw_only=True):
    """Size of the store at a server, and the quota in force there.

    Attributes:
        by_disk: The quota is lower than the setting, since the disks have no room for more.
        by_memory: It is lower since a server has no memory for more.
    """

    size_bytes: int
    quota_bytes: int
    by_disk: bool = False
    by_memory: bool = False

    def __str__(self) -> str:
        return (
            f"{self.size_bytes / 2**20:.1f} MiB of its quota of {self.quota_bytes / 2**20:.1f} MiB"
        )

    @property
    def share(self) -> float:
        """Size as a share of the quota; it may be above 1."""
        return self.size_bytes / max(self.quota_bytes, 1)

    @property
    def remedy(self) -> str:
        """The next step if the store is full, as a clause."""
        if self.by_memory:
            return "delete keys or services, or give the smallest server more memory"
        if self.by_disk:
            return (
                "delete keys or services, or make room on the servers' disks, which limit the quota"
            )
        return "delete keys or services, or raise quota_bytes on all servers"
