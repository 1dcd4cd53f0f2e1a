"""The state of each server, for the rules of problems and for commands. Pure."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest
from raftreg.server.limits.usage import StoreUsage
from raftreg.wording import duration_text

#: Time without contact after which a server counts as silent; heartbeats come every 0.1 s.
SILENT_S: Final = 2.0


class ExpiryHold(msgspec.Struct, frozen=True, kw_only=True):
    """A hold of the leader on the expiry of silent hosts.

    Attributes:
        left_s: Seconds until the next silent host leaves discovery, if nothing changes.
    """

    reason: str
    hosts: int
    silent: int
    left_s: float

    def __str__(self) -> str:
        when = f"in {duration_text(self.left_s)}" if self.left_s else "now, a few at a time"
        return (
            f"{self.silent} of {self.hosts} hosts are silent, and stay in discovery because "
            f"{self.reason}. If nothing changes, they begin to leave it {when}."
        )


class Backup(msgspec.Struct, frozen=True, kw_only=True):
    """Scheduled backups of a server.

    Attributes:
        age_s: Age of its newest backup; None before the first one.
        problem: Cause and remedy while they fail or are overdue; "" otherwise.
    """

    age_s: float | None = None
    problem: str = ""


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A server of the cluster.

    Attributes:
        contact_s: Seconds since the leader last heard from it; None: unknown.
        dial_failure: "refused" or "unreachable" if no connection to it can be opened.
        disk_free: Free share of its disk, 0 to 1; None: unknown.
        store: Size and quota of its store; None: unknown.
        backup: Its scheduled backups; None: they are off, or unknown.
        history_problem: Lasting failure of its history; "" for none.
        copies_at: Addresses of further live processes with its id.
        replacement_at: Address of a server without data that would replace it; "" for none.
        overload: Its last sign of lasting overload; "" for none.
        sync_s, round_trip_s: Time of its log syncs, and from the leader and back; 0: unknown.
        reached_through: Server that connects it with the leader; "" if the direct path works.
        holds_level: Feature level at which it holds the cluster; None: it does not.
        hold: Its hold on expiries; only the leader has one.
    """

    id: str
    name: str
    address: str
    leader: bool = False
    voter: bool = True
    alive: bool = True
    contact_s: float | None = None
    dial_failure: str = ""
    disk_free: float | None = None
    store: StoreUsage | None = None
    backup: Backup | None = None
    history_problem: str = ""
    copies_at: tuple[str, ...] = ()
    replacement_at: str = ""
    overload: str = ""
    sync_s: float = 0.0
    round_trip_s: float = 0.0
    reached_through: str = ""
    holds_level: int | None = None
    hold: ExpiryHold | None = None


def fullest_store(servers: Iterable[Member]) -> StoreUsage | None:
    """Return the store that is nearest to its quota; None if no server reports its store."""
    stores = (server.store for server in servers if server.store is not None)
    return max(stores, key=lambda store: store.share, default=None)


def newest_backup(servers: Iterable[Member]) -> tuple[float, str] | None:
    """Return the age of the newest backup and the name of its server; None if none is known."""
    ages = ((each.backup.age_s, each.name) for each in servers if each.backup is not None)
    return min(((age_s, name) for age_s, name in ages if age_s is not None), default=None)


def state(server: Member) -> str:
    """Describe the state and role of a server."""
    if not server.alive and server.replacement_at:
        return "started without its data"
    if not server.alive:
        known = server.contact_s is not None
        return f"silent for {duration_text(server.contact_s or 0)}" if known else "silent"
    if server.leader:
        return "alive, leader"
    return "alive" if server.voter else "alive, catching up (no vote yet)"


def members_of(health: Mapping[str, Any]) -> tuple[Member, ...]:
    """Return the servers in the JSON of their health or of the Raft configuration, by name."""
    hold = _hold(health.get("ExpiryHold"))
    members = (_member(server, hold) for server in health.get("Servers") or ())
    return tuple(sorted(members, key=lambda member: member.name))


def _member(server: Mapping[str, Any], hold: ExpiryHold | None) -> Member:
    """Convert a server of any of the endpoints that list servers. Some fields may be missing."""
    contact_s = _contact_s(str(server.get("LastContact", "")))
    connected = server.get("SerfStatus", "alive") == "alive"
    disk_bytes, backup = server.get("DiskTotalBytes"), server.get("Backup")
    return Member(
        id=str(server.get("ID", "")),
        name=str(server.get("Name") or server.get("Node", "")),
        address=str(server.get("Address", "")),
        leader=bool(server.get("Leader")),
        voter=bool(server.get("Voter", True)),
        alive=connected and (contact_s or 0.0) < SILENT_S,
        contact_s=contact_s,
        dial_failure=server.get("DialFailure", ""),
        disk_free=server["DiskFreeBytes"] / disk_bytes if disk_bytes else None,
        store=_store(server),
        backup=Backup(age_s=backup["AgeSeconds"], problem=backup["Problem"]) if backup else None,
        history_problem=server.get("HistoryProblem", ""),
        copies_at=tuple(server.get("CopiesAt") or ()),
        replacement_at=str(server.get("ReplacementAt", "")),
        overload=str(server.get("Overload", "")),
        sync_s=server.get("SyncMs", 0) / 1000,
        round_trip_s=server.get("RoundTripMs", 0) / 1000,
        reached_through=str(server.get("ReachedThrough", "")),
        holds_level=server.get("FeatureLevelHeld"),
        hold=hold if server.get("Leader") else None,
    )


def _hold(hold: Mapping[str, Any] | None) -> ExpiryHold | None:
    if hold is None:
        return None
    return ExpiryHold(
        reason=hold["Reason"],
        hosts=hold["Hosts"],
        silent=hold["SilentHosts"],
        left_s=hold["LeftSeconds"],
    )


def _store(server: Mapping[str, Any]) -> StoreUsage | None:
    """Return size and quota of a server's store; None if the server does not report them."""
    if "QuotaBytes" not in server:
        return None
    return StoreUsage(
        size_bytes=server["StoreBytes"],
        quota_bytes=server["QuotaBytes"],
        by_disk=server["QuotaByDisk"],
        by_memory=server.get("QuotaByMemory", False),
    )


def _contact_s(text: str) -> float | None:
    """Return the seconds of a duration; None for "never"."""
    try:
        return parse_duration(text)
    except InvalidRequest:
        return None
