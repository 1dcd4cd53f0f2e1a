"""Sessions: `client.session`."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from raftreg.client import records
from raftreg.client.options import DEFAULT_READ, Read, segment
from raftreg.client.requester import Requester
from raftreg.model import Session, SessionBehavior

#: The response to a renewal has this header while the session's host is drained.
DRAINED_HEADER: Final = "X-Raftreg-Drained"
_Sessions = list[Session]  # inside SessionAPI, `list` is a method


class _Created(msgspec.Struct, frozen=True):
    id: str = msgspec.field(name="ID")


class SessionAPI:
    """Sessions, which hold locks. A session ends by its TTL, or with its node or checks."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def create(
        self,
        *,
        name: str = "",
        ttl_s: float = 0.0,
        behavior: SessionBehavior = SessionBehavior.RELEASE,
        lock_delay_s: float = 15.0,
        node: str = "",
        checks: Sequence[str] | None = None,
        deadline_s: float | None = None,
    ) -> str:
        """Create a session.

        Args:
            name: Description, for people.
            ttl_s: The session ends when it was not renewed for twice this time, in seconds (10 to
                86,400); 0: no TTL.
            behavior: Effect on its locked keys when the session ends.
            lock_delay_s: Seconds (0 to 60) after that in which these keys can't be locked.
            node: Node of the session; "": that of the agent or server that is asked.
            checks: Ids of node checks that end the session when critical; None: serfHealth.
            deadline_s: As in `RegistryClient.request`.

        Returns:
            Id of the session.

        Raises:
            Rejected: The node or a check is missing or critical, or a value is out of range.
        """
        body: dict[str, Any] = {
            "Name": name,
            "Behavior": behavior.value,
            "LockDelay": records.duration_text(lock_delay_s),
        }
        if ttl_s:
            body["TTL"] = records.duration_text(ttl_s)
        if node:
            body["Node"] = node
        if checks is not None:
            body["Checks"] = list(checks)
        response = await self._client.request(
            "PUT", "/v1/session/create", json=body, deadline_s=deadline_s
        )
        created: _Created = response.json(_Created)
        return created.id

    async def renew(self, session_id: str, *, deadline_s: float | None = None) -> Session | None:
        """Restart the TTL of a session and return it; None when the session has ended."""
        return (await renewal(self._client, session_id, deadline_s))[0]

    async def destroy(self, session_id: str, *, deadline_s: float | None = None) -> None:
        """End a session. Does nothing when it has ended already."""
        await self._client.request(
            "PUT", f"/v1/session/destroy/{segment(session_id)}", deadline_s=deadline_s
        )

    async def info(self, session_id: str, *, read: Read = DEFAULT_READ) -> Session | None:
        """Return a session; None when it does not exist or has ended."""
        found = await self._list(f"info/{segment(session_id)}", read)
        return found[0] if found else None

    async def list(self, *, read: Read = DEFAULT_READ) -> _Sessions:
        """Return all sessions."""
        return await self._list("list", read)

    async def node(self, name: str, *, read: Read = DEFAULT_READ) -> _Sessions:
        """Return the sessions of a node."""
        return await self._list(f"node/{segment(name)}", read)

    async def _list(self, path: str, read: Read) -> _Sessions:
        response = await self._client.request("GET", f"/v1/session/{path}", params=read.params())
        return records.sessions(response)


async def renewal(
    client: Requester, session_id: str, deadline_s: float | None = None
) -> tuple[Session | None, bool]:
    """Renew a session. Return it, or None if it has ended, and whether its host is drained."""
    path = f"/v1/session/renew/{segment(session_id)}"
    response = await client.request("PUT", path, accept=(200, 404), deadline_s=deadline_s)
    found = [] if response.status == 404 else records.sessions(response)
    return found[0] if found else None, DRAINED_HEADER in response.headers
