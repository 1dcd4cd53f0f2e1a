"""Certificates that a server issues for itself from the CAs in `authority_dir`."""

from __future__ import annotations

import asyncio
import datetime
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from raftreg.clock import Clock
from raftreg.config import ServerSettings
from raftreg.config.authority import (
    HTTPS_CA,
    HTTPS_CA_KEY,
    OWN_HTTPS,
    OWN_RAFT,
    RAFT_CA,
    RAFT_CA_KEY,
    read_pem,
)
from raftreg.durable import make_directory_durably, write_durably
from raftreg.errors import ConfigurationError
from raftreg.tls.authority import Pair, Role, Validity, fits, make_authority, make_certificate
from raftreg.tls.reloading import certificate_files

LIFETIME_DAYS: Final = 365
#: A certificate is replaced when it has less time left. Other clocks may be ahead by that much.
RENEW_DAYS: Final = 270
CHECK_EVERY_S: Final = 5.0
#: Certificates begin as early as their CA, so that a clock that is behind stops no connection.
_EARLIEST: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_LATEST: Final = datetime.datetime(2199, 1, 1, tzinfo=datetime.UTC)

_log = structlog.get_logger(__name__)


def new_authority() -> dict[str, bytes]:
    """Make the CAs of a new cluster, by file name. They outlast it: agents need no renewal."""
    validity = Validity(_EARLIEST, (_LATEST - _EARLIEST).days, datetime.timedelta())
    https, raft = (make_authority(name, validity) for name in ("raftreg", "raftreg Raft"))
    return {
        HTTPS_CA: https.certificate,
        HTTPS_CA_KEY: https.key,
        RAFT_CA: raft.certificate,
        RAFT_CA_KEY: raft.key,
    }


class _Wanted(NamedTuple):
    """A file with a certificate and its key, the files of its CA, and its names."""

    path: Path
    ca: Path
    ca_key: Path
    names: tuple[str, ...]


class OwnCertificates:
    """Keeps the certificates of a server valid. It does nothing without `authority_dir`.

    Args:
        settings: Settings of the server.
        clock: Gives the wall time.
    """

    def __init__(self, settings: ServerSettings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self._issuing = threading.Lock()
        self._wanted = _wanted(settings) if settings.authority_dir else []

    def issue(self) -> bool:
        """Replace each certificate that is missing, ends soon, or has other names or another CA.

        Returns:
            True if a file has changed.

        Raises:
            ConfigurationError: A CA can't be used, or a file can't be written.
        """
        with self._issuing:
            return sum(map(self._issue, self._wanted)) > 0

    def at_start(self) -> None:
        """Do the same as `issue`. After an error, as on a full disk, present certificates stay."""
        try:
            self.issue()
        except ConfigurationError:
            if not all(wanted.path.exists() for wanted in self._wanted):
                raise  # otherwise `run` tries again, and logs the error

    def _issue(self, wanted: _Wanted) -> bool:
        authority = Pair(_required(wanted.ca), _required(wanted.ca_key))
        now = datetime.datetime.fromtimestamp(self._clock.wall(), datetime.UTC)
        present = read_pem(wanted.path) or b""
        try:
            if fits(present, authority, wanted.names, Validity(now, RENEW_DAYS)):
                return False
            validity = Validity(now, LIFETIME_DAYS, now - _EARLIEST)
            pair = make_certificate(authority, Role.SERVER, wanted.names, validity)
            make_directory_durably(wanted.path.parent)
            write_durably(wanted.path, pair.certificate + pair.key)
        except ConfigurationError as error:
            raise ConfigurationError(f"{wanted.ca}: {error.message}") from error
        except OSError as error:
            raise ConfigurationError(f"can't write {wanted.path}: {error.strerror}") from error
        _log.info("certificate_issued", file=str(wanted.path), names=" ".join(wanted.names))
        return True

    async def run(self, reload_raft: Callable[[], None]) -> None:
        """Renew the certificates until cancelled. The period is short, since a clock may be set.

        Args:
            reload_raft: Makes the Raft port read its files again.
        """
        failure = ""
        while self._wanted:
            await asyncio.sleep(CHECK_EVERY_S)
            try:
                if await asyncio.to_thread(self.issue):
                    reload_raft()
                    certificate_files(self._settings).reload()
                failure = ""
            except ConfigurationError as error:
                if failure != error.message:
                    _log.error("certificate_not_issued", reason=error.message)
                failure = error.message


def _wanted(settings: ServerSettings) -> list[_Wanted]:
    """List the certificates that the settings leave to the server."""
    cas, own, datacenter = (
        Path(settings.authority_dir),
        Path(settings.data_dir),
        settings.datacenter,
    )
    wanted = []
    if settings.tls.cert_file == str(own / OWN_HTTPS):
        names = (settings.server_name, settings.address, "localhost", "127.0.0.1")
        unique = tuple(dict.fromkeys(names))
        wanted.append(_Wanted(own / OWN_HTTPS, cas / HTTPS_CA, cas / HTTPS_CA_KEY, unique))
    if settings.cert_file == str(own / OWN_RAFT):
        role = (f"server.{datacenter}.raftreg",)
        wanted.append(_Wanted(own / OWN_RAFT, cas / RAFT_CA, cas / RAFT_CA_KEY, role))
    return wanted


def _required(path: Path) -> bytes:
    """Return the content of a file of a CA. Raises `ConfigurationError` if there is none."""
    data = read_pem(path)
    if data is None:
        raise ConfigurationError(
            f"{path} is missing: copy it from the authority_dir of another server"
        )
    return data
