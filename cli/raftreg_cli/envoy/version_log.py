"""Reads Envoy's log of the calls to services in a rollout, and of blocked and remote calls.

`raftreg_agent.mesh.xds.resources.version_log` describes the log. What was read is removed from the
file.
"""

import os
import tempfile
from typing import IO, Final, Literal
from urllib.parse import unquote

import msgspec

from raftreg.mesh.events import CallEnded, Result, VersionCalled
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.types import BLOCKING, Outcome

#: Greatest part of the log that is counted at a time: some 20,000 calls.
_READ_BYTES_MAX: Final = 4 * 1024 * 1024
#: Envoy logs a call at its end. After a longer response, another rollout may run already.
_RESPONSE_MS_MAX: Final = 60_000


class _Line(msgspec.Struct, frozen=True):
    """A call. Numbers are None if Envoy does not know them."""

    service: str
    route: str
    version: Literal["old", "new"]
    status: int | None = None
    attempts: int | None = None
    stands_in: bool | str | None = None
    answered_us: int | None = None
    duration_ms: int | None = None
    reason: str | None = None

    @property
    def is_late(self) -> bool:
        """True if the head of the response came too long ago."""
        if self.answered_us is None or self.duration_ms is None:
            return False
        return self.duration_ms - self.answered_us / 1e3 > _RESPONSE_MS_MAX

    def event(self, source: str) -> VersionCalled:
        """Return the event that a sidecar of raftreg has for such a call.

        Args:
            source: Service behind this Envoy.
        """
        answered_s = (self.answered_us or 0) / 1e6 or (self.duration_ms or 0) / 1e3
        outcome: Outcome | None = Outcome(status=self.status or 0, duration_s=answered_s)
        if self.stands_in is True or (self.attempts or 0) > 1:
            outcome = None  # the version has not taken the first attempt, or has failed
        return VersionCalled(self.service, self.route, source, Leg(self.version), outcome)


class Blocked(msgspec.Struct, frozen=True):
    """A call with the status 403 or 429, and the reason that the mesh has given for it."""

    upstream: str
    reason: str | None = None


class _Remote(msgspec.Struct, frozen=True):
    """A call from another datacenter. `flags` is "-" unless Envoy has seen a failure."""

    datacenter: str
    caller: str
    status: int | None = None
    flags: str = "-"
    duration_ms: int | None = None
    reason: str | None = None

    def event(self, service: str) -> CallEnded:
        """Return the event that a sidecar of raftreg has for such a call to a service."""
        source, status = unquote(self.caller.rpartition("/")[2]), self.status or 0
        result = Result.ANSWERED if self.flags == "-" else Result.ABANDONED
        reason, took_s = BLOCKING.get(self.reason or ""), (self.duration_ms or 0) / 1e3
        return CallEnded(service, "", source, result, reason, status, 1, took_s, self.datacenter)


Logged = VersionCalled | Blocked | CallEnded
_decode: Final = msgspec.json.Decoder(_Line, strict=False).decode
_decode_blocked: Final = msgspec.json.Decoder(Blocked).decode
_decode_remote: Final = msgspec.json.Decoder(_Remote, strict=False).decode


class VersionLog:
    """The file of the log.

    Args:
        source: Service behind this Envoy.
    """

    def __init__(self, source: str) -> None:
        self._source = source
        self._file: IO[bytes] | None = None

    def open(self) -> str:
        """Create the file, which only this user can read; return its path."""
        self._file = tempfile.NamedTemporaryFile(prefix="raftreg-envoy-calls-")  # noqa: SIM115
        return self._file.name

    def close(self) -> None:
        """Delete the file."""
        if self._file is not None:
            self._file.close()

    def read(self) -> list[Logged]:
        """Return the calls since the last time.

        Calls that Envoy logs at the same moment can be lost, whatever their version.
        """
        if self._file is None:
            return []
        data = os.pread(self._file.fileno(), _READ_BYTES_MAX, 0)
        if data:
            os.ftruncate(self._file.fileno(), 0)
        return events(data, self._source)


def events(data: bytes, source: str) -> list[Logged]:
    """Decode lines of the log. Lines that were cut and late calls are ignored."""
    found: list[Logged] = []
    for line in data.splitlines():
        try:
            if b'"datacenter":' in line:
                found.append(_decode_remote(line).event(source))
                continue
            call = _decode(line) if b'"version":' in line else _decode_blocked(line)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            continue
        if isinstance(call, Blocked):
            found.append(call)
        elif not call.is_late and call.reason not in BLOCKING:
            found.append(call.event(source))
    return found
