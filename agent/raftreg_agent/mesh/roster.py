"""List of the proxies that use this agent, with their configuration revisions and errors. Pure."""

from collections import OrderedDict
from typing import Final

import msgspec

from raftreg.mesh.proxy_config import ERROR_CHARS_MAX, ConfigRequest

PROXIES_MAX: Final = 4096
#: A proxy without a request for this time is removed.
GONE_S: Final = 30.0
TEXT_CHARS_MAX: Final = 256

Key = tuple[str, str, str]


class KnownProxy(msgspec.Struct, frozen=True, kw_only=True):
    """Last known state of a proxy.

    Attributes:
        request: Its last request, with texts cut to their limits.
        offered: Revision that it was sent last.
        open_requests: Number of its requests that wait now.
        upstreams_hash: Hash of the upstreams that it requested.
        rests_until_s: Nothing is compiled for it before this monotonic time.
        heard_s: Monotonic time at which its last request started or ended.
    """

    request: ConfigRequest
    offered: str = ""
    open_requests: int = 0
    upstreams_hash: int = 0
    rests_until_s: float = 0.0
    heard_s: float = 0.0


class Roster:
    """The proxies of this host, by service, registration and name."""

    def __init__(self) -> None:
        self._proxies: OrderedDict[Key, KnownProxy] = OrderedDict()

    def is_new_refusal(self, request: ConfigRequest) -> bool:
        """Return whether a proxy reports for the first time that it can't use a revision."""
        before = self._proxies.get(_key(request))
        known = "" if before is None else before.request.refused
        return request.refused[:TEXT_CHARS_MAX] not in ("", known)

    def request_started(self, request: ConfigRequest, now_s: float) -> float:
        """Record a request that waits.

        Returns:
            Monotonic time until which compilation pauses for this proxy. There is no pause for the
            first request, or if it requests other upstreams than before.
        """
        key, upstreams_hash = _key(request), hash(request.upstreams)
        before = self._proxies.get(key)
        # A request that only reads a proxy's configuration names no admin address; it must not hide
        # the one of the proxy itself.
        admin = request.admin or (before.request.admin if before is not None else "")
        cut = msgspec.structs.replace(
            request,
            upstreams=(),
            revision=request.revision[:TEXT_CHARS_MAX],
            refused=request.refused[:TEXT_CHARS_MAX],
            error=request.error[:ERROR_CHARS_MAX],
            admin=admin[:TEXT_CHARS_MAX],
        )
        self._proxies[key] = KnownProxy(
            request=cut,
            offered=before.offered if before is not None else "",
            open_requests=1 + (before.open_requests if before is not None else 0),
            heard_s=now_s,
            upstreams_hash=upstreams_hash,
        )
        self._proxies.move_to_end(key)
        if request.proxy_id:  # before its registration it sent requests without this id
            self._proxies.pop(_key(msgspec.structs.replace(request, proxy_id="")), None)
        if before is None and cut.admin:
            self._forget_predecessor(key, cut.admin)
        self._forget(now_s)
        rests = (
            before is not None
            and bool(request.revision)
            and before.upstreams_hash == upstreams_hash
        )
        return before.rests_until_s if rests and before is not None else now_s

    def request_ended(
        self, request: ConfigRequest, revision: str, now_s: float, rests_until_s: float = 0.0
    ) -> None:
        """Record the end of a request.

        Args:
            request: The request.
            revision: Revision that was sent; "" if none was.
            now_s: Monotonic seconds.
            rests_until_s: Nothing is compiled for the proxy before this time.
        """
        key = _key(request)
        found = self._proxies.get(key)
        if found is not None:
            self._proxies[key] = msgspec.structs.replace(
                found,
                offered=revision or found.offered,
                open_requests=max(found.open_requests - 1, 0),
                heard_s=now_s,
                rests_until_s=rests_until_s,
            )

    def present(self, now_s: float) -> list[KnownProxy]:
        """Return the present proxies, sorted by service and names."""
        self._forget(now_s)
        return [self._proxies[key] for key in sorted(self._proxies)]

    def _forget_predecessor(self, key: Key, admin: str) -> None:
        """Remove other proxies with this admin port that have no open request."""
        for other, proxy in list(self._proxies.items()):
            if other != key and proxy.request.admin == admin and not proxy.open_requests:
                del self._proxies[other]

    def _forget(self, now_s: float) -> None:
        """Remove proxies that are gone, and above the limit those with the oldest last request."""
        gone = [
            key
            for key, proxy in self._proxies.items()
            if not proxy.open_requests and now_s - proxy.heard_s > GONE_S
        ]
        for key in gone:
            del self._proxies[key]
        while len(self._proxies) > PROXIES_MAX:
            self._proxies.popitem(last=False)


def _key(request: ConfigRequest) -> Key:
    return request.service, request.proxy_id, request.instance[:TEXT_CHARS_MAX]
