"""Certificates that a server issues for itself from the CAs in `authority_dir`."""

import asyncio
import datetime
import re
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from raftreg.config import ServerSettings
from raftreg.config.authority import (
    HTTPS_CA,
    HTTPS_CA_KEY,
    OWN_HTTPS,
    OWN_RAFT,
    OWN_RAFT_CA,
    RAFT_CA,
    RAFT_CA_KEY,
    read_authority,
    read_pem,
    store_ca,
    write_file,
)
from raftreg.errors import ConfigurationError
from raftreg.problems import Problem
from raftreg.problems.work import Kind, note
from raftreg.runtime.clock import Clock
from raftreg.tls.authority import (
    EARLIEST,
    Pair,
    Role,
    Validity,
    fits,
    limits_names,
    make_certificate,
)
from raftreg.tls.reloading import certificate_files
from raftreg.tls.rotation import rotation_of

LIFETIME_DAYS: Final = 365
#: A certificate is replaced when it has less time left. Other clocks may be ahead by that much.
RENEW_DAYS: Final = 270
CHECK_EVERY_S: Final = 5.0
_DNS_NAME: Final = re.compile(r"(\*\.)?([\w-]{1,63}\.)*[\w-]{1,63}")
_RENEWAL: Final = Kind(
    Problem(
        "certificate_not_issued",
        "Server {name} can't renew its certificates: {cause}.",
        f"Mend that. The server tries again every {CHECK_EVERY_S:g} s.",
    )
)

_log = structlog.get_logger(__name__)


class _Wanted(NamedTuple):
    """A file with a certificate and its key, the files of its CA, and its names."""

    path: Path
    ca: str
    ca_key: str
    names: tuple[str, ...]
    further_names: tuple[str, ...] = ()


class OwnCertificates:
    """Keeps the certificates of a server valid. It does nothing without `authority_dir`.

    Args:
        settings: Settings of the server.
        clock: Gives the wall time.

    Attributes:
        is_rotating: A rotation of the CAs has begun, and is not finished.
    """

    def __init__(self, settings: ServerSettings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self.is_rotating = False
        self._issuing = threading.Lock()
        self._wanted = _wanted(settings) if settings.authority_dir else []

    def issue(self) -> bool:
        """Replace each certificate that is missing, ends soon, or has other names or another CA.

        Returns:
            True if a file has changed.

        Raises:
            ConfigurationError: A CA can't be used, or a file can't be written.
        """
        if not self._wanted:
            return False
        with self._issuing:
            files = read_authority(self._settings.authority_dir, self._settings.data_dir)
            self.is_rotating = not rotation_of(files).is_finished
            return sum(self._issue(wanted, files) for wanted in self._wanted) > 0

    def at_start(self) -> None:
        """Do the same as `issue`. After an error, as on a full disk, present certificates stay."""
        try:
            self.issue()
        except ConfigurationError:
            if not all(wanted.path.exists() for wanted in self._wanted):
                raise  # otherwise `run` tries again, and logs the error

    def _issue(self, wanted: _Wanted, files: Mapping[str, bytes]) -> bool:
        """Write the certificate of a port and the CAs that it trusts; True if either is new."""
        settings = self._settings
        if missing := {wanted.ca, wanted.ca_key} - files.keys():
            raise ConfigurationError(
                f"{Path(settings.authority_dir, min(missing))} is missing: copy it from the "
                "authority_dir of another server"
            )
        authority = Pair(files[wanted.ca], files[wanted.ca_key])
        if wanted.ca == RAFT_CA:
            issued = self._certify(wanted, authority, b"")
            return write_file(Path(settings.data_dir, OWN_RAFT_CA), authority.certificate) or issued
        chain = rotation_of(files).chain
        issued = self._certify(wanted, authority, chain)
        place = Path(settings.tls.ca_file), Path(settings.data_dir)
        return (bool(chain) and store_ca(*place, authority.certificate)) or issued

    def _certify(self, wanted: _Wanted, authority: Pair, chain: bytes) -> bool:
        # One name outside the constraints of a CA makes the whole certificate invalid.
        further = () if limits_names(authority.certificate) else wanted.further_names
        names = tuple(dict.fromkeys((*wanted.names, *further)))
        now = datetime.datetime.fromtimestamp(self._clock.wall(), datetime.UTC)
        present = read_pem(wanted.path) or b""
        try:
            if fits(present, authority, names, Validity(now, RENEW_DAYS)):
                return False
            validity = Validity(now, LIFETIME_DAYS, now - EARLIEST)
            pair = make_certificate(authority, Role.SERVER, names, validity)
        except ConfigurationError as error:
            ca = Path(self._settings.authority_dir, wanted.ca)
            raise ConfigurationError(f"{ca}: {error.message}") from error
        write_file(wanted.path, pair.certificate + chain + pair.key)
        _log.info("certificate_issued", file=str(wanted.path), names=" ".join(names))
        return True

    async def renew(self, reload_raft: Callable[[], None]) -> None:
        """Do the same as `issue`, and let both ports use the files. See `run` for the argument."""
        await asyncio.to_thread(self.issue)
        reload_raft()
        certificate_files(self._settings).reload()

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
                    await self.renew(reload_raft)
                failure = ""
            except ConfigurationError as error:
                if failure != error.message:
                    _log.error("certificate_not_issued", reason=error.message)
                failure = error.message
            note(self._settings.node, failure, _RENEWAL)


def _wanted(settings: ServerSettings) -> list[_Wanted]:
    """List the certificates that the settings leave to the server."""
    own, wanted = Path(settings.data_dir), []
    if settings.tls.cert_file == str(own / OWN_HTTPS):
        names = (settings.server_name, settings.address, "localhost", "127.0.0.1")
        called = (
            name.lower().rstrip(".") for name in (settings.node, *settings.http.allowed_hosts)
        )
        further = tuple(filter(_DNS_NAME.fullmatch, called))
        wanted.append(_Wanted(own / OWN_HTTPS, HTTPS_CA, HTTPS_CA_KEY, names, further))
    if settings.cert_file == str(own / OWN_RAFT):
        role = (f"server.{settings.datacenter}.raftreg",)
        wanted.append(_Wanted(own / OWN_RAFT, RAFT_CA, RAFT_CA_KEY, role))
    return wanted
