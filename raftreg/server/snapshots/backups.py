"""Scheduled backups of a server: when one is due, and what is reported about them.

The schedule runs on the monotonic clock. The wall clock only tells, once after the start, how old
the newest file is. A cluster that is restored without its present hosts and CAs locks hosts out,
and one without its present rights and datacenters admits revoked ones again. So a change of these
causes an extra backup, outside the schedule.
"""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from raftreg.config import ServerSettings
from raftreg.config.authority import read_authority
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.datacenters.directory import directory_of
from raftreg.core.state import State
from raftreg.errors import NoLeader, RaftregError, StoreFull
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.server.machine import RegistryMachine
from raftreg.server.snapshots.archive import Meta, in_thread
from raftreg.server.snapshots.backup_files import BackupFiles

CHECK_S: Final = 1.0
#: Time after a failure until the next attempt, unless the interval is shorter.
RETRY_S: Final = 60.0
#: A backup that has been due for this long is reported, even if nothing has failed.
OVERDUE_S: Final = 600.0
#: Time between two looks for such a change.
CHANGES_S: Final = 10.0
#: Largest share of the time for backups after changes of rights, which may never end.
_EXTRA_SHARE: Final = 0.01

_log = structlog.get_logger(__name__)


class BackupReport(msgspec.Struct, frozen=True, kw_only=True):
    """Scheduled backups of a server.

    Attributes:
        age_s: Age of its newest backup; None: it has none, or the age is unknown.
        problem: Why a backup has failed or is overdue, and the remedy; "" for none.
    """

    age_s: float | None = None
    problem: str = ""


class Backups:
    """Writes the backups of this server by the settings `[backup]`.

    Args:
        settings: Settings of the server.
        replica: Confirms that the state is up to date.
        machine: Holds the state.
        clock: Source of time.
    """

    def __init__(
        self, settings: ServerSettings, replica: ReplicaAPI, machine: RegistryMachine, clock: Clock
    ) -> None:
        self._settings = settings
        self._replica = replica
        self._machine = machine
        self._clock = clock
        self._files: BackupFiles | None = None
        self._failure = ""
        # Monotonic times: of the newest backup, when the next is due, and of the next attempt.
        self._newest_s: float | None = None
        self._due_s = self._attempt_s = clock.monotonic()
        # Likewise: of the next look for changes, and from when on those of rights count.
        self._look_s = self._rights_s = self._due_s + CHANGES_S
        # Content of the newest backup. After a start it is unknown, and so counts as changed.
        self._rights: set[object] = set()
        self._authority: dict[str, bytes] = {}
        self._trust: object = None

    def report(self) -> BackupReport | None:
        """Return the state of the backups; None if they are off."""
        if not self._settings.backup.dir:
            return None
        now_s, problem = self._clock.monotonic(), self._failure
        if not problem and now_s - self._due_s > OVERDUE_S:
            problem = (
                f"a backup is overdue by {(now_s - self._due_s) / 60:.0f} minutes. No attempt to "
                f"write it to {self._settings.backup.dir} has ended."
            )
        age_s = None if self._newest_s is None else now_s - self._newest_s
        return BackupReport(age_s=age_s, problem=problem)

    async def run(self) -> None:
        """Write each backup when it is due, until cancelled. Returns at once if they are off."""
        while self._settings.backup.dir:
            await self.write_if_due()
            await asyncio.sleep(CHECK_S)

    async def write_if_due(self) -> None:
        """Write a backup if one is due, and the state is up to date. A failure is only reported."""
        if self._clock.monotonic() < self._attempt_s:
            return
        try:
            self._files = self._files or await self._resume()
            now_s = self._clock.monotonic()
            is_due = now_s >= self._due_s
            if (is_due or await self._has_changed(now_s)) and await self._is_current():
                await self._write(self._files, now_s, extra=not is_due)
        except StoreFull as error:
            self._fail(error.message, "Make room, lower backup.keep, or set another backup.dir.")
        except RaftregError as error:
            self._fail(error.message, "Check that file and its disk.")
        except OSError as error:
            self._fail(
                f"{error.filename or self._settings.backup.dir}: {error.strerror or error}",
                "Check that the server may write there and has room, or set another backup.dir.",
            )
        except Exception as error:  # noqa: BLE001 - a bug must not repeat this work every second
            _log.exception("background_loop_failed", loop="backups")
            self._fail(type(error).__name__, "The log of the server has more.")

    async def _has_changed(self, now_s: float) -> bool:
        """Return whether an extra backup is due."""
        if now_s < self._look_s:
            return False
        self._look_s = now_s + CHANGES_S
        if now_s >= self._rights_s and self._present_rights() != self._rights:
            return True
        return self._trusted() != self._trust or await self._read_authority() != self._authority

    def _trusted(self) -> object:
        """Return the joins, their grants, and the own trust domain; None without datacenters."""
        state = self._machine.state
        joins = {row.secret_hash: row.terms for row in state.datacenters.values()}
        return (joins, state.connect.trust_domain) if directory_of(state.config).name else None

    def _present_rights(self) -> set[object]:
        """Return the last changes of access control and intentions, but not of logins."""
        state = self._machine.state
        acl, logins = state.acl, state.logins
        tokens = (row for row in acl.written_tokens() if not row.origin.method)
        return {
            *[acl.settings] * acl.is_on,
            *((row.secret_hash, row.modify_index) for row in tokens),
            *((row.id, row.modify_index) for row in acl.written_policies()),
            *((row.id, row.modify_index) for row in acl.roles.values()),
            *((row.id, row.modify_index) for row in logins.rules.values()),
            *((row.name, row.modify_index) for row in logins.methods.values()),
            *((row.name, row.modify_index) for row in state.config.of_kind(SERVICE_INTENTIONS)),
        }

    async def _read_authority(self) -> dict[str, bytes]:
        settings = self._settings
        return await asyncio.to_thread(read_authority, settings.authority_dir, settings.data_dir)

    def _fail(self, reason: str, remedy: str) -> None:
        """Report a failure, and delay the next attempt."""
        _log.warning("backup_failed", reason=reason)
        self._failure = f"{reason}. {remedy}"
        self._attempt_s = self._clock.monotonic() + min(RETRY_S, self._settings.backup.interval_s)

    async def _is_current(self) -> bool:
        """Wait until the state is up to date; False if it is empty, or no leader confirms it.

        That is usual after a start, so it is reported only when the backup is overdue.
        """
        try:
            await self._replica.read_index(self._settings.http.read_timeout_s)
        except NoLeader:
            return False
        return self._machine.state.index > State().index

    async def _write(self, files: BackupFiles, current_s: float, *, extra: bool) -> None:
        """Write a backup, then remove the oldest ones.

        Args:
            files: The directory.
            current_s: Monotonic time at which the state was up to date.
            extra: It is outside the schedule.

        Raises:
            RaftregError, OSError: See `BackupFiles` and `read_authority`.
        """
        settings = self._settings
        await asyncio.to_thread(files.prepare)
        await asyncio.to_thread(files.check_room, self._machine.size_bytes, Path(settings.data_dir))
        authority, rights = await self._read_authority(), self._present_rights()
        trust = self._trusted()
        meta, chunks = Meta.of(self._replica.status(), self._clock.wall()), self._machine.snapshot()
        path = await in_thread(
            lambda paused: files.write(chunks, meta, authority, paused, extra=extra)
        )
        _log.info("backup_written", file=str(path), index=meta.index)
        self._authority, self._rights, self._newest_s = authority, rights, current_s
        self._trust = trust
        self._rights_s = current_s + (self._clock.monotonic() - current_s) / _EXTRA_SHARE
        if not extra:
            self._saved_at(current_s)
        await asyncio.to_thread(files.prune, settings.backup.keep)
        self._failure = ""

    async def _resume(self) -> BackupFiles:
        """Open the directory, and take the schedule from its newest file, unless that is ahead."""
        settings = self._settings
        files = BackupFiles(Path(settings.backup.dir), settings.node, self._replica.status().id)
        await asyncio.to_thread(files.prepare)
        with suppress(OSError):  # a lower `keep` must make room; errors show after the next backup
            await asyncio.to_thread(files.prune, settings.backup.keep)
        found = [each for each in await asyncio.to_thread(files.all) if not each.is_extra]
        self._failure = ""
        if found and (age_s := self._clock.wall() - found[-1].saved_s) >= 0:
            self._saved_at(self._clock.monotonic() - age_s)
        return files

    def _saved_at(self, newest_s: float) -> None:
        """Note the newest backup. The time in which the server was down is not overdue."""
        self._newest_s = newest_s
        self._due_s = max(newest_s + self._settings.backup.interval_s, self._due_s)
