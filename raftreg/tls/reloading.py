"""TLS of a process: its certificate and its CAs, read again when the files change."""

import datetime
import ssl
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, wait
from functools import cache
from pathlib import Path
from typing import Final

import structlog
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftreg.config.authority import current_ca
from raftreg.config.certificate_ends import End, certificate_problems, chain_ends, trusted_ends
from raftreg.config.certificates import client_context, server_context
from raftreg.config.processes import AgentSettings, ProcessSettings, ServerSettings
from raftreg.config.tls import TlsSettings
from raftreg.errors import ConfigurationError
from raftreg.problems import Problem
from raftreg.runtime.clock import Clock, SystemClock

#: Shortest time between two looks at the files.
CHECK_EVERY_S: Final = 5.0
#: Longest time for which a look may stop the event loop: the files may be on a hung disk.
_LOOK_S_MAX: Final = 0.05
#: Time before the end of a certificate from which on the log warns, and between two warnings.
EXPIRY_NOTICE: Final = datetime.timedelta(days=14)
_WARN_EVERY: Final = datetime.timedelta(days=1)

_State = list[tuple[int, int, int] | None]

_log = structlog.get_logger(__name__)


class CertificateFiles:
    """TLS contexts of a process.

    Connections keep the context with which they began, so new files break none.

    Args:
        settings: The files.
        server_names: Names in certificates of servers, besides their address.
        clock: Source of time.
        data_dir: May hold the successor of the CAs by which servers are verified.

    Raises:
        ConfigurationError: A file can't be used.
    """

    def __init__(
        self,
        settings: TlsSettings,
        server_names: Sequence[str],
        clock: Clock,
        data_dir: Path | None = None,
    ) -> None:
        self._data_dir = data_dir
        self._settings = settings
        self._server_names = server_names
        self._clock = clock
        self._paths = [
            Path(each) for each in (settings.cert_file, settings.key_file, settings.ca_file) if each
        ]
        self._expires: datetime.datetime | None = None
        self._ends: list[End] = []
        self._warned_at: datetime.datetime | None = None
        self._looking: Future[_State] | None = None
        self.reload()

    def reload(self) -> None:
        """Read the files now.

        Raises:
            ConfigurationError: A file can't be used. The contexts that were made before stay.
        """
        settings = self._settings
        self._checked_s = self._clock.monotonic()
        self._seen = self._read_state = self._state()
        incoming = None
        if settings.cert_file:
            client_ca = settings.ca_file if settings.verify_client else ""
            incoming = server_context(settings.cert_file, settings.key_file, client_ca)
        ca_file = settings.ca_file
        if ca_file and self._data_dir:
            ca_file = str(current_ca(Path(ca_file), self._data_dir))
        self._outgoing = client_context(
            ca_file=ca_file,
            cert_file=settings.cert_file,
            key_file=settings.key_file,
            further_names=self._server_names,
        )
        self._incoming = incoming
        if settings.cert_file:
            ends = self._ends = chain_ends(settings.cert_file, ca_file)
            self._expires = (
                datetime.datetime.fromtimestamp(ends[0].ends_s, datetime.UTC) if ends else None
            )
        elif ca_file:
            self._ends = trusted_ends(self._outgoing, ca_file)
        self._warned_at = None
        self._warn_of_expiry()

    def incoming(self) -> ssl.SSLContext:
        """Return the context for a new connection of a client."""
        self.check()
        assert self._incoming is not None
        return self._incoming

    def outgoing(self) -> ssl.SSLContext:
        """Return the context for a new connection to a server."""
        self.check()
        return self._outgoing

    def check(self) -> None:
        """Read the files again if they have changed, at most every `CHECK_EVERY_S` seconds.

        Changed files are read at the second look that finds them alike: certificate and key are
        usually replaced one after the other.
        """
        now_s = self._clock.monotonic()
        if now_s - self._checked_s < CHECK_EVERY_S:
            return
        self._checked_s = now_s
        self._warn_of_expiry()
        if (state := self._look()) is None:
            return
        before, self._seen = self._seen, state
        if self._seen == self._read_state or self._seen != before:
            return
        try:
            self.reload()
        except ConfigurationError as error:
            consequence = "the certificate read before stays in use"
            _log.error("certificate_not_reloaded", reason=error.message, consequence=consequence)
        else:
            _log.info("certificate_reloaded", file=self._settings.cert_file)

    def left_s(self) -> float | None:
        """Return the seconds until the certificate expires; None without a certificate."""
        return None if self._expires is None else self._expires.timestamp() - self._clock.wall()

    def problems(self) -> list[Problem]:
        """Return the certificates in use that expire soon, or have expired."""
        found = list(certificate_problems("HTTPS", self._ends, self._clock.wall()))
        if found:
            self.check()  # without a new connection, nothing else would find new files
        return found

    def _look(self) -> _State | None:
        """Get `_state` from a thread. None if it is late; a later call then returns it."""
        looking = self._looking
        if looking is None:
            looking = started = Future[_State]()
            threading.Thread(target=lambda: started.set_result(self._state()), daemon=True).start()
            self._looking = started
            wait([looking], _LOOK_S_MAX)
        if not looking.done():
            return None
        self._looking = None
        return looking.result()

    def _state(self) -> _State:
        """Return what changes when a file is replaced or written."""
        return [_stat(path) for path in self._paths]

    def _warn_of_expiry(self) -> None:
        now = datetime.datetime.fromtimestamp(self._clock.wall(), datetime.UTC)
        if self._expires is None or now < self._expires - EXPIRY_NOTICE:
            return
        if self._warned_at is not None and now - self._warned_at < _WARN_EVERY:
            return
        self._warned_at = now
        expired = now >= self._expires
        _log.warning(
            "certificate_has_expired" if expired else "certificate_expires_soon",
            file=self._settings.cert_file,
            expires=self._expires.isoformat(),
            remedy="replace the file; it is read again without a restart",
        )


def _stat(path: Path) -> tuple[int, int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns


class CertificateCollector(Collector):
    """Collects the time until the certificate of the HTTPS listener expires.

    Args:
        settings: Settings of the process.
    """

    def __init__(self, settings: ProcessSettings) -> None:
        self._settings = settings

    def collect(self) -> Iterator[Metric]:
        """Return the metric; none without HTTPS."""
        left_s = (
            None if self._settings.https_port < 0 else certificate_files(self._settings).left_s()
        )
        if left_s is not None:
            yield GaugeMetricFamily(
                "raftreg_https_certificate_left_seconds",
                "Time until the certificate of the HTTPS listener expires",
                left_s,
            )


@cache
def _shared(
    settings: TlsSettings, server_names: tuple[str, ...], data_dir: Path | None
) -> CertificateFiles:
    return CertificateFiles(settings, server_names, SystemClock(), data_dir)


def certificate_files(settings: ProcessSettings) -> CertificateFiles:
    """Return the TLS contexts of a process. All parts of the process share them.

    Raises:
        ConfigurationError: A file can't be used.
    """
    # An agent calls the single addresses behind the names in `join`. The agent inside a server
    # shares the contexts of that server.
    joined = (
        settings.join_names if isinstance(settings, AgentSettings) and not settings.server else ()
    )
    data_dir = None
    if isinstance(settings, AgentSettings | ServerSettings) and settings.data_dir:
        is_inside = isinstance(settings, AgentSettings) and settings.server
        data_dir = Path(settings.data_dir).parent if is_inside else Path(settings.data_dir)
    return _shared(settings.tls, (settings.server_name, *joined), data_dir)
