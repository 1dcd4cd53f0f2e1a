"""Keys that only servers write. Users can read them.

Lists and exports of a larger part of the store leave them out. Otherwise an export could not be
imported again, and each change of them would wake the watchers of all keys.
"""

from typing import Final

from raftreg.core.kv.key_ranges import KeyRange, gaps, prefix_range, within
from raftreg.errors import InvalidRequest

#: Prefix of the keys with the figures of rollouts; the name of the service follows.
ROLLOUTS: Final = "raftreg/rollouts/"
_USERS: Final = gaps([prefix_range(ROLLOUTS)])


def is_reserved(key: str) -> bool:
    """Return whether only servers write a key, or the keys with a prefix."""
    return key.startswith(ROLLOUTS)


def check_not_reserved(key: str) -> None:
    """Refuse to write a key of the servers, or to delete keys below it.

    Keys with a shorter prefix may be deleted together: the servers write theirs again.

    Raises:
        InvalidRequest: Only servers write the key.
    """
    if is_reserved(key):
        raise InvalidRequest(
            f'"{key[:256]}" is written by rollouts only: use raftreg rollout to change them'
        )


def users_ranges(prefix: str) -> list[KeyRange]:
    """Return the ranges for a list of the keys with a prefix."""
    if is_reserved(prefix):
        return [prefix_range(prefix)]
    return within(_USERS, prefix_range(prefix))
