"""Secrets of new tokens, in the memory of the leader.

Only hashes of secrets are stored, but some programs read a token right after creating it and expect
its secret. So the leader remembers it for a few minutes.
"""

import asyncio
from functools import cache
from typing import Final

from raftreg.core.access.records import hash_secret
from raftreg.errors import RaftregError
from raftreg.runtime.clock import Clock
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest

KEPT_S: Final = 300.0
SECRETS_MAX: Final = 10_000


@cache
def _requests(prefix: bytes) -> tuple[LeaderRequest[str, bool], LeaderRequest[bytes, str]]:
    """Return the requests that store and that find a secret. A prefix must have only one kind."""
    return (
        LeaderRequest(prefix + b"\xa6keepit", str, bool),
        LeaderRequest(prefix + b"\xa6tellit", bytes, str),
    )


class RecentSecrets:
    """Remembers the secrets of new tokens at the leader, for requests to any server.

    Args:
        leader: Sends the secrets to the leader.
        clock: Source of time.
        prefix: Keeps these secrets and their limit apart from those of other instances.
        kept_s: Time for which a secret is remembered.
    """

    def __init__(
        self, leader: LeaderChannel, clock: Clock, prefix: bytes = b"", kept_s: float = KEPT_S
    ) -> None:
        self._kept_s = kept_s
        self._keeping, self._telling = _requests(prefix)
        self._leader = leader
        self._clock = clock
        #: Secret and end of its time, by the hash of the secret, the oldest first.
        self._kept: dict[bytes, tuple[str, float]] = {}
        leader.handle(self._keeping, self._keep)
        leader.handle(self._telling, self._tell)

    async def keep(self, secret: str) -> None:
        """Remember the secret of a new token. Without a leader it is not remembered."""
        try:
            await self._leader.send(self._keeping, secret)
        except RaftregError:
            return

    async def find(self, secret_hash: bytes) -> str:
        """Return the secret with a hash; "" if it is not remembered any more."""
        try:
            return await self._leader.send(self._telling, secret_hash)
        except RaftregError:
            return ""

    async def _keep(self, secret: str) -> bool:
        self._forget_old()
        if len(self._kept) >= SECRETS_MAX:
            return False
        self._kept.setdefault(hash_secret(secret), (secret, self._clock.monotonic() + self._kept_s))
        asyncio.get_running_loop().call_later(self._kept_s + 1, self._forget_old)
        return True

    async def _tell(self, secret_hash: bytes) -> str:
        self._forget_old()
        return self._kept.get(secret_hash, ("", 0.0))[0]

    def _forget_old(self) -> None:
        now_s = self._clock.monotonic()
        while self._kept:
            oldest = next(iter(self._kept))
            if self._kept[oldest][1] > now_s:
                return
            del self._kept[oldest]
