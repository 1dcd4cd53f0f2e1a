"""The client for renewals: a timer repeats a renewal while it stays the same and succeeds.

To the real `LeaseKeeper`, such a series is one request that takes long. Any other response, a late
one, or a change on the host ends the series, and the real code goes on.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Any

import msgspec

from bench.fleet.network import CLOCK
from bench.fleet.timers import TIMERS
from bench.fleet.transport import WireClient
from bench.fleet.wire import Wire, encode
from raftreg.client.http import Response
from raftreg.config import AgentSettings
from raftreg_agent.expiry.lease import ATTEMPT_SHARE, RENEW_PATH

_DEFAULTS = {field.name: field.default for field in msgspec.structs.fields(AgentSettings)}
RENEW_S: float = _DEFAULTS["renew_s"]
TTL_S: float = _DEFAULTS["lease_ttl_s"]
ATTEMPT_S = TTL_S * ATTEMPT_SHARE
_OK = b':"ok"'


class _Series:
    """Sends a renewal every `RENEW_S`; a `Receiver` of the responses.

    Args:
        wire: The connection.
        request: The renewal.

    Attributes:
        renewed_s: Time of the last renewal.
        is_late: The last renewal has no response.
        stops: Set this to end the series before its next renewal.
        done: True after `stops`, False after a renewal that has failed.
    """

    def __init__(self, wire: Wire, request: bytes) -> None:
        self._wire = wire
        self._request = request
        self._is_ok = False
        self._sent_s = 0.0
        self.renewed_s = -math.inf
        self.is_late = self.stops = False
        self.done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def renew(self) -> None:
        if self.stops or self._wire.transport.is_closing():
            self._end(is_stopped=True)
        elif not self.done.done():
            self.is_late, self._sent_s = True, CLOCK.monotonic()
            self._wire.send(self._request, self)
            TIMERS.call_at(self._sent_s + ATTEMPT_S, self._check)

    def _check(self) -> None:
        if self.is_late:
            self._end()
        else:
            TIMERS.call_at(self._sent_s + RENEW_S, self.renew)

    def _end(self, *, is_stopped: bool = False) -> None:
        if not self.done.done():
            self.done.set_result(is_stopped)

    def began(self, head: bytes) -> None:
        self._is_ok = head.startswith(b"HTTP/1.1 200")

    def received(self, part: bytes) -> None:
        if self._is_ok and _OK not in part:
            self.stops = True  # the real code asks again, and acts on the response

    def ended(self, *, is_complete: bool) -> None:
        self.is_late = False
        if is_complete and self._is_ok:
            self.renewed_s = CLOCK.monotonic()
        else:
            self._end()


class RenewalClient(WireClient):
    """The client of a simulated agent's `LeaseKeeper`.

    Attributes:
        on_change: Called when a series ends.
    """

    on_change: Callable[[], None]
    _series: _Series | None = None
    _renewed_s = -math.inf
    #: The last renewal and its response, if that was "ok".
    _accepted: tuple[object, Response] | None = None

    @property
    def is_steady(self) -> bool:
        """True during a series."""
        return self._series is not None

    @property
    def renewed_s(self) -> float:
        """Time of the last response to a renewal."""
        return max(self._renewed_s, self._series.renewed_s) if self._series else self._renewed_s

    def interrupt(self) -> None:
        """Let the real code make the next renewal: something has changed."""
        if self._series is not None:
            self._series.stops = True

    def prefer(self, address: str) -> None:
        """See `Requester.prefer`."""
        super().prefer(address)
        self.interrupt()

    async def request(self, method: str, path: str, **options: Any) -> Response:
        """See `Requester.request`."""
        if path != RENEW_PATH:
            return await super().request(method, path, **options)
        accepted, self._accepted = self._accepted, None
        if options["wait_s"]:  # the real code must see how long each renewal takes
            accepted = None
        if accepted and accepted[0] == options["json"] and await self._repeat(accepted[1].address):
            return msgspec.structs.replace(accepted[1], headers={})  # its date is old
        response = await super().request(method, path, **options)
        self._renewed_s = CLOCK.monotonic()
        if _OK in response.body:
            self._accepted = options["json"], response
        return response

    async def _repeat(self, url: str) -> bool:
        """Run a series at the server that has answered last; return False if a renewal failed."""
        request = self._wires.last
        if request is None or request.path != RENEW_PATH or url != self.last_good:
            return False
        wire = self._wires.idle(url)
        if wire is None:
            return False
        series = self._series = _Series(wire, encode(url, request))
        series.renew()
        try:
            is_stopped = await series.done
        except asyncio.CancelledError:
            wire.close()
            raise
        finally:
            self._renewed_s, self._series = self.renewed_s, None
            self.on_change()
        if is_stopped:
            self._wires.release(url, wire)
        else:
            wire.close()
            self._pool.failed(url, CLOCK.monotonic(), silent=series.is_late)
        return is_stopped
