"""Keys that raftreg and Consul share while hosts migrate.

Each key has one owner, which alone decides about its writes and locks. raftreg's servers forward
requests for Consul's keys (`raftreg.server.migration.shared_keys`). A bridge copies raftreg's keys
to Consul, where they are only read.

The owners are a configuration entry, so all servers agree on them at each index of the log. Only
`SharedKeysSet` writes it: its kind is not in `KINDS`, so users can't. Without the entry all keys
are raftreg's.
"""

from typing import Final

import msgspec

from raftreg.core.config.entries import SHARED_KEYS
from raftreg.core.results import Refused, quoted
from raftreg.model import ConfigEntry

KIND: Final = SHARED_KEYS
ENTRY: Final = (KIND, "consul")
#: Keys of raftreg's own functions. They always belong to raftreg.
RESERVED: Final = "raftreg/"
#: The owner has changed, or is about to. The request had no effect and may be repeated: clients
#: know this code, see `raftreg.errors.NotProposed`.
MOVED: Final = "not_proposed"


class SharedKeys(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Owners of all keys.

    Attributes:
        bridge: Name of the bridge that copies keys.
        fence: A key in Consul. Each write to Consul by raftreg or a bridge is a transaction that
            fails without it. Each change of the owners replaces it, so that no write from before
            the change takes effect after it.
        own: Prefixes that belong to raftreg. All other keys are Consul's. Sessions and locks are
            raftreg's when all keys are.
        moving: Prefix whose owner changes now: writes wait, reads do not. None: there is none.
    """

    bridge: str
    fence: str
    own: tuple[str, ...] = ()
    moving: str | None = None

    @property
    def has_sessions(self) -> bool:
        """True if sessions and locks belong to raftreg."""
        return "" in self.own

    def is_own(self, prefix: str) -> bool:
        """Return whether all keys with a prefix belong to raftreg."""
        return prefix.startswith((RESERVED, *self.own))

    def is_mixed(self, prefix: str) -> bool:
        """Return whether keys with a prefix belong to raftreg, and others to Consul."""
        return not self.is_own(prefix) and any(
            own.startswith(prefix) for own in (RESERVED, *self.own)
        )

    def waits(self, key: str, *, is_tree: bool = False) -> bool:
        """Return whether writes to a key, or to some keys with a prefix (`is_tree`), must wait."""
        if self.moving is None or key.startswith(RESERVED):
            return False
        return key.startswith(self.moving) or (is_tree and self.moving.startswith(key))

    def write_refusal(self, key: str, *, is_tree: bool, locks: bool) -> Refused | None:
        """Return why raftreg can't write a key in its own state; None if it can.

        Args:
            key: The key, or a prefix.
            is_tree: All keys with this prefix are written.
            locks: A lock is taken or released.
        """
        if not self.is_own(key) or self.waits(key, is_tree=is_tree):
            return Refused(MOVED, f"key {quoted(key)} moves to another owner: try again")
        if locks and not self.has_sessions:
            return Refused(
                "locks_of_consul",
                f"key {quoted(key)} belongs to raftreg and can't be locked before "
                "`raftreg bridge switch --locks`, because sessions belong to Consul until then",
                409,
            )
        return None


class KeyCopy(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A key of Consul. Its session stays there, but fencing tokens go on from `lock_index`."""

    key: str
    value: bytes
    flags: int = 0
    lock_index: int = 0


class KeyCopies(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Keys to write, and keys to delete, so that raftreg has the same ones as Consul."""

    written: tuple[KeyCopy, ...] = ()
    deleted: tuple[str, ...] = ()


def owners_after_restore(present: SharedKeys | None, then: SharedKeys | None) -> SharedKeys | None:
    """Return the owners of keys after a restore: a key is raftreg's if it is now, and was then.

    Consul has all other keys, and the backup lacks them.

    Args:
        present: The present owners.
        then: Those in the backup.
    """
    if present is None:
        return then
    if then is None:  # the backup is from before the sharing
        return msgspec.structs.replace(present, own=(), moving=None)
    both = dict.fromkeys((*present.own, *then.own))
    own = tuple(prefix for prefix in both if present.is_own(prefix) and then.is_own(prefix))
    return msgspec.structs.replace(present, own=own, moving=None)


def entry_of(shared: SharedKeys, index: int = 0) -> ConfigEntry:
    """Return the configuration entry that stores the owners, with an index."""
    body = msgspec.to_builtins(shared)
    return ConfigEntry(kind=KIND, name=ENTRY[1], body=body, create_index=index, modify_index=index)
