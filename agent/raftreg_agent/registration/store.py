"""Files of an agent, which keep its registrations over a restart.

    data_dir/node-id              UUID of this host
    data_dir/registrations.log    one line per change, of four tables: services registered by API
                                  with their checks, other checks, last status of each check, and
                                  tokens of services and checks

Only the agent's user can read these files, since they hold secrets.
Changes that arrive while a group is being written form the next group (group commit). A line that
can't be read is moved to `registrations.corrupt` and logged. The agent starts without it.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import os
import uuid
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import TypeVar

import msgspec
import structlog

from raftreg.clock import new_id
from raftreg.durable import (
    FILE_MODE,
    make_directory_durably,
    sync_directory,
    sync_file,
    write_durably,
)
from raftreg.errors import ConfigurationError
from raftreg.schema.checks import CheckDefinition
from raftreg.schema.service_definition import ServiceDefinition
from raftreg_agent.registration.record_log import Key, RecordLog
from raftreg_agent.registration.state import KnownStatus

LOG_NAME = "registrations.log"
ASIDE_NAME = "registrations.corrupt"
_T = TypeVar("_T")

log = structlog.get_logger(__name__)


class Table(enum.Enum):
    """Tables of the store."""

    SERVICES = "services"
    CHECKS = "checks"
    STATUSES = "check-state"
    TOKENS = "tokens"


class RowToken(msgspec.Struct, frozen=True):
    """The token with which a service or check was registered.

    Attributes:
        key: See `raftreg.schema.node_sync.service_key` and `check_key`.
    """

    key: str
    secret: str

    def __repr__(self) -> str:
        """Return no secret: a traceback with local variables may be logged."""
        return f"RowToken({self.key!r})"


class StoredRegistrations(msgspec.Struct, frozen=True):
    """Content of the store at start."""

    services: tuple[ServiceDefinition, ...] = ()
    checks: tuple[CheckDefinition, ...] = ()
    statuses: tuple[KnownStatus, ...] = ()
    tokens: tuple[RowToken, ...] = ()

    def merged(self, found: StoredRegistrations) -> StoredRegistrations:
        """Return all registrations of both; of two with the same id, that in `found`."""
        services = {row.service.id: row for row in (*self.services, *found.services)}
        checks = {row.check_id: row for row in (*self.checks, *found.checks)}
        tokens = {row.key: row for row in (*self.tokens, *found.tokens)}
        return StoredRegistrations(
            services=tuple(services.values()),
            checks=tuple(checks.values()),
            statuses=(*self.statuses, *found.statuses),
            tokens=tuple(tokens.values()),
        )


class Store:
    """Files of an agent.

    Args:
        data_dir: Directory that only this agent uses; created if missing. None stores nothing.
    """

    def __init__(self, data_dir: Path | None) -> None:
        self._dir = data_dir
        self._log = RecordLog((data_dir or Path()) / LOG_NAME)
        self._pending: dict[Key, bytes | None] = {}
        # Number of changes so far, and number of those on disk.
        self._changes = 0
        self._written = 0
        self._writing = asyncio.Lock()
        self._closed = False
        # One thread, so that groups reach the disk in the order in which they were formed.
        self._writer = ThreadPoolExecutor(1, thread_name_prefix="agent-store")

    def open(self) -> StoredRegistrations:
        """Create the directory and read its files.

        The content is written to a new file before it is used; see `RecordLog.prove`.

        Raises:
            ConfigurationError: The directory can't be used.
        """
        if self._dir is None:
            return StoredRegistrations()
        try:
            make_directory_durably(self._dir)
            values, damaged = self._log.load()
            for line in damaged:
                self._move_line_aside(line, "the line is damaged")
            remembered = StoredRegistrations(
                services=tuple(self._decoded(values, Table.SERVICES, ServiceDefinition)),
                checks=tuple(self._decoded(values, Table.CHECKS, CheckDefinition)),
                statuses=tuple(self._decoded(values, Table.STATUSES, KnownStatus)),
                tokens=tuple(self._decoded(values, Table.TOKENS, RowToken)),
            )
            self._log.prove()
            sync_directory(self._dir)  # the node id was renamed into it
        except OSError as error:
            raise self._unusable(error) from error
        return remembered

    def node_id(self, rng: Random | None = None) -> str:
        """Return the UUID of this host. Create it if the file is missing or damaged.

        Without a data directory each call returns another one.

        Raises:
            ConfigurationError: The file can't be written.
        """
        if self._dir is None:
            return new_id(rng)
        path = self._dir / "node-id"
        if path.exists():
            try:
                return str(uuid.UUID(path.read_text(encoding="ascii").strip()))
            except (ValueError, OSError) as error:
                _move_aside(path, error)
        return self.new_node_id(rng)

    def new_node_id(self, rng: Random | None = None) -> str:
        """Create another UUID for this host, and return it.

        Raises:
            ConfigurationError: The file can't be written.
        """
        made = new_id(rng)
        if self._dir is None:
            return made
        try:
            write_durably(self._dir / "node-id", made.encode() + b"\n")
        except OSError as error:
            raise self._unusable(error) from error
        return made

    def put(self, table: Table, key: str, value: msgspec.Struct) -> None:
        """Set a value; `flush` writes it to disk."""
        if self._dir is not None:
            self._add((table.value, key), msgspec.json.encode(value))

    def remove(self, table: Table, key: str) -> None:
        """Remove a value; `flush` writes the removal to disk."""
        if self._dir is not None:
            self._add((table.value, key), None)

    async def flush(self) -> None:
        """Wait until all changes made before are on disk.

        Raises:
            OSError: They could not be written. The next call tries again.
        """
        wanted = self._changes
        async with self._writing:
            # The changes were in the group that another caller has just written.
            if self._written >= wanted:
                return
            group, self._pending = self._pending, {}
            upto = self._changes
            loop = asyncio.get_running_loop()
            try:
                await loop.run_in_executor(self._writer, _write_group, self._log, group)
            except (OSError, asyncio.CancelledError):
                self._pending = group | self._pending
                raise
            self._written = upto

    async def close(self) -> None:
        """Write the remaining changes and end the thread. Further calls do nothing."""
        if self._closed:
            return
        self._closed = True
        try:
            await self.flush()
        except OSError as error:
            log.warning("registrations_not_written", dir=str(self._dir), error=str(error))
        # The thread may still write a group whose caller was cancelled.
        await asyncio.get_running_loop().run_in_executor(self._writer, _nothing)
        self._writer.shutdown(wait=False)

    def _unusable(self, error: OSError) -> ConfigurationError:
        return ConfigurationError(f"data directory {self._dir}: {error.strerror}")

    def _add(self, key: Key, value: bytes | None) -> None:
        self._pending[key] = value
        self._changes += 1

    def _decoded(self, values: Mapping[Key, bytes], table: Table, kind: type[_T]) -> Iterable[_T]:
        """Yield the values of a table. Move those that can't be decoded to `ASIDE_NAME`."""
        for (name, key), value in values.items():
            if name != table.value:
                continue
            try:
                yield msgspec.json.decode(value, type=kind)
            except (ValueError, msgspec.DecodeError) as error:
                self._move_line_aside(value + b"\n", str(error))
                self._add((name, key), None)

    def _move_line_aside(self, line: bytes, why: str) -> None:
        aside = (self._dir or Path()) / ASIDE_NAME
        path = str((self._dir or Path()) / LOG_NAME)
        log.error("damaged_line_moved", path=path, aside=str(aside), error=why)
        with contextlib.suppress(OSError), open(aside, "ab", opener=_private) as file:
            os.fchmod(file.fileno(), FILE_MODE)  # earlier versions created it for all users
            file.write(line)
            file.flush()
            sync_file(file.fileno())  # the log is about to be written without it


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, FILE_MODE)


def _move_aside(path: Path, error: Exception) -> None:
    aside = path.with_name(path.name + ".corrupt")
    log.error("damaged_file_moved", path=str(path), aside=str(aside), error=str(error))
    with contextlib.suppress(OSError):
        path.replace(aside)


def _nothing() -> None:
    """Do nothing: a job for the thread that ends after all others."""


def _write_group(records: RecordLog, group: dict[Key, bytes | None]) -> None:
    """Write a group of changes; runs in the thread."""
    records.write(group)
