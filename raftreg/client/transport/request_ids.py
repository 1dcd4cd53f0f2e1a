"""Ids by which servers recognise a repeated write."""

from raftreg.client.threads.forks import forks
from raftreg.runtime.clock import new_id


class RequestIds:
    """Numbers the writes of one client, so that a write that is sent twice takes effect once.

    RIFL (Lee et al., "Implementing Linearizability at Large Scale and Low Latency", SOSP 2015):
    each id also holds the lowest number whose outcome is still awaited. Servers forget the outcomes
    below it.

    A forked process gets a new client id. With that of its parent, both would give one id to
    different writes, and servers would take the second write for a repetition of the first.

    Args:
        client_id: Random id of this client, at most 64 characters.
    """

    def __init__(self, client_id: str) -> None:
        self._begin(client_id)

    def _begin(self, client_id: str) -> None:
        """Number the writes of this process from 1."""
        self._client_id = client_id
        self._last = 0
        # A dict keeps insertion order, and numbers only grow: its first value is the lowest.
        self._awaited: dict[str, int] = {}
        self._forks = forks()

    def take(self) -> str:
        """Return the id of a new write. Its outcome counts as awaited until `release`."""
        if self._forks != forks():
            self._begin(new_id())
        number = self._last = self._last + 1
        request_id = f"{self._client_id}/{number}/{next(iter(self._awaited.values()), number)}"
        self._awaited[request_id] = number
        return request_id

    def release(self, request_id: str) -> None:
        """Let servers forget the outcome of a write."""
        self._awaited.pop(request_id, None)
