"""Files of an agent, which keep its registrations over a restart.

    data_dir/node-id              UUID of this host
    data_dir/registrations.log    one line per change, of four tables: services registered by API
                                  with their checks, other checks, last status of each check, and
                                  tokens of services and checks
    data_dir/results.log          time of the last result of each check; appended without a sync,
                                  since it does not count after a reboot
    data_dir/restarting           empty; its time is that of the last planned restart
    data_dir/whole-host-name      empty; see `raftreg.config.node_name`

Only the agent's user can read these files, since they hold secrets. For that reason a replaced or
removed line soon leaves `registrations.log`.
Changes that arrive while a group is being written form the next group (group commit). A line that
is damaged is moved to `registrations.corrupt` and logged. An intact line of another version stays.
The agent starts without either.
It also starts on a disk that is full or read-only, and writes once that is possible again.
"""

import asyncio
import contextlib
import enum
import errno
import os
import uuid
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import msgspec
import structlog

from raftreg.config.node_name import WHOLE_NAME
from raftreg.errors import ConfigurationError
from raftreg.runtime.clock import new_id
from raftreg.runtime.durable import (
    FILE_MODE,
    exists,
    make_directory_durably,
    sync_directory,
    sync_file,
    write_durably,
)
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg_agent.registration.last_results import LastResult
from raftreg_agent.registration.record_log import Key, RecordLog
from raftreg_agent.registration.state import KnownStatus

LOG_NAME = "registrations.log"
ASIDE_NAME = "registrations.corrupt"
RESULTS_NAME = "results.log"
RESTART_NAME = "restarting"
#: Longest wait for a write. The disk then counts as not writable.
WRITE_S = 10.0
#: Obsolete lines go after this time, or as late as this average rate of writes demands.
TIDY_S, TIDY_BYTES_PER_S = 30.0, 2_000
_NOT_WRITABLE = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS})

log = structlog.get_logger(__name__)


class Table(enum.Enum):
    """Tables of the store."""

    SERVICES = "services"
    CHECKS = "checks"
    STATUSES = "check-state"
    TOKENS = "tokens"
    RESULTS = "results"


class RowToken(msgspec.Struct, frozen=True):
    """The token with which a service or check was registered.

    Attributes:
        key: See `raftreg.schema.catalog.node_sync.service_key` and `check_key`.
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
    results: tuple[LastResult, ...] = ()

    def check_ids(self) -> set[str]:
        """Return the ids of the checks that have a definition or a status here."""
        of_services = (check for service in self.services for check in service.checks)
        return {row.check_id for row in (*self.checks, *of_services)} | {
            known.check_id for known in self.statuses
        }

    def merged(self, found: StoredRegistrations) -> StoredRegistrations:
        """Return all registrations of both; of two with the same id, that in `found`."""
        services = {row.service.id: row for row in (*self.services, *found.services)}
        checks = {row.check_id: row for row in (*self.checks, *found.checks)}
        tokens = {row.key: row for row in (*self.tokens, *found.tokens)}
        current = found.check_ids()
        return StoredRegistrations(
            services=tuple(services.values()),
            checks=tuple(checks.values()),
            statuses=(*self.statuses, *found.statuses),
            tokens=tuple(tokens.values()),
            results=tuple(row for row in self.results if row.check_id not in current),
        )


class _Wait:
    """The wait of all callers for the write in progress. The timer ends it with an error."""

    def __init__(self, timer: asyncio.TimerHandle) -> None:
        self.timer = timer
        self.ended = asyncio.Event()
        self.error: BaseException | None = None


class Store:
    """Files of an agent.

    Args:
        data_dir: Directory that only this agent uses; created if missing. None stores nothing.

    Attributes:
        directory: See `data_dir`.
        error: Why the last write failed; None if it succeeded.
        unreadable: Stored services and checks that this version can't decode.
    """

    def __init__(self, data_dir: Path | None) -> None:
        self.directory = data_dir
        self._log = RecordLog((data_dir or Path()) / LOG_NAME)
        self._results = RecordLog((data_dir or Path()) / RESULTS_NAME, synced=False)
        self.error: OSError | None = None
        self.unreadable: set[Key] = set()
        self._pending: dict[Key, bytes | None] = {}
        # Number of changes so far, and number of those on disk.
        self._changes = 0
        self._written = 0
        self._is_writing = False
        self._wait: _Wait | None = None
        self._tidying: asyncio.TimerHandle | None = None
        self._closed = False
        # One thread, so that groups reach the disk in the order in which they were formed.
        self._writer = ThreadPoolExecutor(1, thread_name_prefix="agent-store")

    def open(self) -> StoredRegistrations:
        """Create the directory and read its files.

        The content is written to a new file before it is used; see `RecordLog.prove`. If the disk
        is full or read-only, that is left to `flush`, and `error` is set.

        Raises:
            ConfigurationError: The directory can't be used.
        """
        if self.directory is None:
            return StoredRegistrations()
        try:
            with self._may_fail():
                make_directory_durably(self.directory)
            values, damaged = self._log.load()
            for line in damaged:
                self._move_line_aside(line)
            remembered = StoredRegistrations(
                services=tuple(self._decoded(values, Table.SERVICES, ServiceDefinition)),
                checks=tuple(self._decoded(values, Table.CHECKS, CheckDefinition)),
                statuses=tuple(self._decoded(values, Table.STATUSES, KnownStatus)),
                tokens=tuple(self._decoded(values, Table.TOKENS, RowToken)),
            )
            results = self._last_results(self.directory, remembered.check_ids())
            with self._may_fail():
                self._log.prove()
                sync_directory(self.directory)  # the node id was renamed into it
        except OSError as error:
            raise self._unusable(self.error or error) from error
        return msgspec.structs.replace(remembered, results=results)

    def _last_results(self, directory: Path, check_ids: set[str]) -> tuple[LastResult, ...]:
        """Read the times of the last results.

        Versions up to 0.2 stored none. A check without one gets the time at which the agent last
        wrote any file: its status held until then.
        """
        rows = list(self._decoded(self._results.load()[0], Table.RESULTS, LastResult))
        written_s = max((path.lstat().st_mtime for path in directory.iterdir()), default=0.0)
        for check_id in check_ids - {row.check_id for row in rows}:
            rows.append(LastResult(check_id, written_s))
            self.put(Table.RESULTS, check_id, rows[-1])
        return tuple(rows)

    @contextlib.contextmanager
    def _may_fail(self) -> Iterator[None]:
        """Go on after a write that a full or read-only disk refuses; `flush` tries again."""
        try:
            yield
        except OSError as error:
            if error.errno not in _NOT_WRITABLE:
                raise
            self.error = error
            self._changes += 1

    def keep_whole_name(self) -> None:
        """Record that the node has the whole host name. Call it before `open`.

        Raises:
            ConfigurationError: The directory can't be used.
        """
        if self.directory is None:
            return
        try:
            with self._may_fail():
                make_directory_durably(self.directory)
                if not (self.directory / WHOLE_NAME).exists():
                    write_durably(self.directory / WHOLE_NAME, b"")
        except OSError as error:
            raise self._unusable(error) from error

    def node_id(self, rng: Random | None = None) -> str:
        """Return the UUID of this host. Create it if the file is missing or damaged.

        Without a data directory each call returns another one.

        Raises:
            ConfigurationError: The file can't be read or written.
        """
        if self.directory is None:
            return new_id(rng)
        path = self.directory / "node-id"
        try:
            if exists(path):
                return str(uuid.UUID(path.read_text(encoding="ascii").strip()))
        except OSError as error:
            raise self._unusable(error) from error
        except ValueError as error:
            _move_aside(path, error)
        return self.new_node_id(rng)

    def new_node_id(self, rng: Random | None = None) -> str:
        """Create another UUID for this host, and return it.

        Raises:
            ConfigurationError: The file can't be written.
        """
        made = new_id(rng)
        if self.directory is None:
            return made
        try:
            write_durably(self.directory / "node-id", made.encode() + b"\n")
        except OSError as error:
            raise self._unusable(error) from error
        return made

    def note_restart(self) -> None:
        """Record that a planned restart begins now, if the disk can be written."""
        if self.directory is not None:
            with contextlib.suppress(OSError):
                write_durably(self.directory / RESTART_NAME, b"")

    def last_restart_s(self) -> float:
        """Return the wall time at which the last planned restart began; 0 if there was none."""
        if self.directory is not None:
            with contextlib.suppress(OSError):
                return (self.directory / RESTART_NAME).stat().st_mtime
        return 0.0

    def put(self, table: Table, key: str, value: msgspec.Struct) -> None:
        """Set a value; `flush` writes it to disk."""
        if self.directory is not None:
            self._add((table.value, key), msgspec.json.encode(value))

    def remove(self, table: Table, key: str) -> None:
        """Remove a value; `flush` writes the removal to disk."""
        if self.directory is not None:
            self._add((table.value, key), None)

    async def flush(self) -> None:
        """Wait until all changes made before are on disk.

        Raises:
            OSError: A write has failed, or takes longer than `WRITE_S`. The next call tries again.
        """
        wanted = self._changes
        while self._written < wanted:
            if not self._is_writing:
                self._write_pending()
            if self._wait is None:
                late = OSError(errno.ETIMEDOUT, "the disk does not answer")
                self._wait = _Wait(asyncio.get_running_loop().call_later(WRITE_S, self._end, late))
            wait = self._wait
            await wait.ended.wait()
            if wait.error is not None:
                raise wait.error

    def _write_pending(self) -> None:
        """Start to write all changes as one group."""
        loop, group, upto = asyncio.get_running_loop(), self._pending, self._changes
        job = loop.run_in_executor(self._writer, _write_group, self._log, self._results, group)
        self._is_writing, self._pending = True, {}

        def written(_: object) -> None:
            self._is_writing = False
            if job.exception():
                self._pending = group | self._pending
            else:
                self._written = upto
            self._end(job.exception())

        job.add_done_callback(written)
        if self._tidying is None:
            pause_s = max(TIDY_S, self._log.live_bytes / TIDY_BYTES_PER_S)
            self._tidying = loop.call_later(pause_s, self._tidy)

    def _tidy(self) -> None:
        self._tidying = None
        asyncio.get_running_loop().run_in_executor(self._writer, self._log.drop_obsolete)

    def _end(self, error: BaseException | None) -> None:
        """End the wait of the present callers."""
        self.error = error if isinstance(error, OSError) else None
        wait, self._wait = self._wait, None
        if wait is not None:
            wait.timer.cancel()
            wait.error = error
            wait.ended.set()

    async def close(self) -> None:
        """Write the remaining changes and end the thread. Further calls do nothing."""
        if self._closed:
            return
        self._closed = True
        try:
            await self.flush()
        except OSError as error:
            log.warning("registrations_not_written", dir=str(self.directory), error=str(error))
        if self._tidying is not None:
            self._tidying.cancel()
        # The thread may still write a group that took too long.
        await asyncio.get_running_loop().run_in_executor(self._writer, self._log.drop_obsolete)
        self._writer.shutdown(wait=False)

    def _unusable(self, error: OSError) -> ConfigurationError:
        return ConfigurationError(f"data directory {self.directory}: {error.strerror}")

    def _add(self, key: Key, value: bytes | None) -> None:
        self.unreadable.discard(key)
        self._pending[key] = value
        self._changes += 1

    def _decoded[T](self, values: Mapping[Key, bytes], table: Table, kind: type[T]) -> Iterable[T]:
        """Yield the values of a table. Those that can't be decoded stay in the file."""
        for (name, key), value in values.items():
            if name != table.value:
                continue
            try:
                yield msgspec.json.decode(value, type=kind)
            except (ValueError, msgspec.DecodeError) as error:
                log.warning("stored_record_ignored", table=name, key=key, error=str(error))
                if table in (Table.SERVICES, Table.CHECKS):
                    self.unreadable.add((name, key))

    def _move_line_aside(self, line: bytes) -> None:
        aside = (self.directory or Path()) / ASIDE_NAME
        path = str((self.directory or Path()) / LOG_NAME)
        log.error("damaged_line_moved", path=path, aside=str(aside), error="the line is damaged")
        with contextlib.suppress(OSError), open(aside, "ab", opener=_private) as file:
            os.fchmod(file.fileno(), FILE_MODE)  # a stored file may be readable by all users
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


def _write_group(records: RecordLog, results: RecordLog, group: dict[Key, bytes | None]) -> None:
    """Write a group of changes; runs in the thread."""
    table = Table.RESULTS.value
    records.write({key: value for key, value in group.items() if key[0] != table})
    if times := {key: value for key, value in group.items() if key[0] == table}:
        results.write(times)
