"""Writes this host's registrations to disk after each change, and reads them at start."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path

import structlog

from raftreg.model import Check, Status
from raftreg.problems import Problem
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg.schema.catalog.node_sync import check_key, service_key
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg.wording import counted
from raftreg_agent.registration.last_results import LastResult
from raftreg_agent.registration.state import KnownStatus, LocalState, Source
from raftreg_agent.registration.store import RowToken, Store, StoredRegistrations, Table

RETRY_S = 30.0
#: Pause after a write of statuses and results, so that a busy agent writes them in groups.
PAUSE_S = 0.1
#: Times of probes are collected for this long. A kill takes that much from `PROBE_GRACE_S` at most.
PROBE_TIMES_DELAY_S = 10.0
#: The time for which a check has been critical is stored this often. A restart loses no more.
CRITICAL_EVERY_S = 300.0
SECRET_CHARS_MAX = 128
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")  # random(4)

log = structlog.get_logger(__name__)


class RegistrationPersistence:
    """Keeps the store equal to the registrations.

    A service registered by API is one record with all its checks. A check of the host, or of a
    service from a definition file, is a record of its own. Services from definition files are not
    stored.

    Args:
        store: The files.
        state: Services and checks of this host.

    Attributes:
        tokens: Secrets of registrations by API, by `service_key` or `check_key`.
    """

    def __init__(self, store: Store, state: LocalState) -> None:
        self.tokens: dict[str, str] = {}
        self._store = store
        self._state = state
        #: The stored statuses by check id.
        self._kept: dict[str, KnownStatus] = {}
        #: Ids of the checks with a stored time of a result.
        self._timed: set[str] = set()
        #: For each stored check, the instance whose record has it; "" for a record of its own.
        self._places: dict[str, str] = {}
        self._changed = asyncio.Event()
        self._collects_times = False
        self._boot = boot_id()
        self._now: Callable[[], float] = float
        state.on_edge(self._edge)

    def recall(self, stored: StoredRegistrations, clock: Clock, restart_s: float) -> None:
        """Restore statuses and their ages, for checks that are registered after this.

        From now on the time of each result is stored.

        Statuses from before a reboot of the host are dropped: its services have ended since. Checks
        of API clients are critical then, and those of files begin as they are defined.

        Within `restart_s` seconds of a planned restart, results count as that much younger: no
        heartbeat could arrive meanwhile.
        """
        self._kept.update((known.check_id, known) for known in stored.statuses)
        self._timed.update(row.check_id for row in stored.results)
        this_boot = {"", self._boot}
        of_clients = StoredRegistrations(stored.services, stored.checks).check_ids()
        is_planned = abs(clock.wall() - self._store.last_restart_s()) < restart_s
        ages_s = {
            row.check_id: max(row.age_s(clock, self._boot) - (restart_s if is_planned else 0), 0)
            for row in stored.results
            if row.boot in this_boot or row.check_id in of_clients
        }
        self._now, now_s = clock.monotonic, clock.monotonic()
        self._state.critical_before_s = {row.check_id: row.critical_s for row in stored.statuses}
        self._state.recall(
            (known for known in stored.statuses if known.boot in this_boot),
            {check_id: now_s - age_s for check_id, age_s in ages_s.items()},
        )
        self._state.forgot_status = any(known.boot not in this_boot for known in stored.statuses)
        self._state.on_result(partial(self._put_result, clock))

    def _put_result(self, clock: Clock, check_id: str, at_s: float) -> None:
        """Store the time of a result: at once for a heartbeat and for the first probe."""
        wall_s = clock.wall() - (clock.monotonic() - at_s)
        self._store.put(Table.RESULTS, check_id, LastResult(check_id, wall_s, at_s, self._boot))
        if check_id not in self._timed or not self._state.checks[check_id].definition.interval_s:
            self._timed.add(check_id)
            self._changed.set()
        elif not self._collects_times:
            self._collects_times = True
            asyncio.get_running_loop().call_later(PROBE_TIMES_DELAY_S, self._write_times)

    def _write_times(self) -> None:
        self._collects_times = False
        self._changed.set()

    def recall_tokens(self, tokens: Mapping[str, str]) -> None:
        """Restore the tokens from the store."""
        self.tokens.update(tokens)

    def recall_places(
        self, services: Iterable[ServiceDefinition], checks: Iterable[CheckDefinition]
    ) -> None:
        """Restore which record has which check, once all of them are registered.

        Of a check that is in two records, only the present one is kept.
        """
        for service in services:
            for check in service.checks:
                self._place(check.check_id, service.service.id)
        for check in checks:
            self._place(check.check_id, "")

    def _place(self, check_id: str, service_id: str) -> None:
        """Record which record has a check, and remove it from its former one."""
        if check_id not in self._state.checks:
            return
        former = self._places.get(check_id, service_id)
        self._places[check_id] = service_id
        if former == service_id:
            return
        if former:
            self.put_service(former)
        else:
            self._store.remove(Table.CHECKS, check_id)

    def put_token(self, key: str, secret: str) -> None:
        """Store the token of a registration; "" removes it, and so does one that is too long."""
        if 0 < len(secret) <= SECRET_CHARS_MAX:
            self.tokens[key] = secret
            self._store.put(Table.TOKENS, key, RowToken(key, secret))
        elif self.tokens.pop(key, None) is not None:
            self._store.remove(Table.TOKENS, key)

    def forget_lost(self) -> None:
        """Remove the statuses of checks that are not registered any more."""
        self._state.recall((), {})
        self._state.critical_before_s = {}
        for check_id in (self._kept.keys() | self._timed) - self._state.checks.keys():
            self._edge(check_id)

    def put_service(self, service_id: str) -> None:
        """Store an instance with its present checks; `flush` writes it to disk.

        Nothing happens if it is not registered or does not come from an API client.
        """
        service = self._state.services.get(service_id)
        if service is None or service.source is not Source.API:
            return
        known = [self._state.checks[row.check_id] for row in self._state.checks_of(service_id)]
        checks = tuple(each.definition for each in known if each.source is Source.API)
        definition = ServiceDefinition(service.registered, checks, service.sidecar_of)
        self._store.put(Table.SERVICES, service_id, definition)
        for check in checks:
            self._place(check.check_id, service_id)

    def put_check(self, check_id: str) -> None:
        """Store a registered check, in the record of its instance or in its own."""
        check = self._state.checks[check_id]
        service = self._state.services.get(check.definition.service_id)
        if service is not None and service.source is Source.API:
            self.put_service(check.definition.service_id)
        else:
            self._store.put(Table.CHECKS, check_id, check.definition)
            self._place(check_id, "")

    def hand_over(self, service_id: str) -> None:
        """Remove the record of an instance that a definition file now defines.

        Checks that API clients registered for it get records of their own.
        """
        self.drop_service(service_id)
        for row in self._state.checks_of(service_id):
            if self._state.checks[row.check_id].source is Source.API:
                self.put_check(row.check_id)

    def drop_service(self, service_id: str) -> None:
        """Remove the record of an instance, and its token."""
        self.put_token(service_key(service_id), "")
        self._store.remove(Table.SERVICES, service_id)

    def drop_check(self, check_id: str) -> None:
        """Remove the record of a check, and its token."""
        self.put_token(check_key(check_id), "")
        self._store.remove(Table.CHECKS, check_id)
        self._places.pop(check_id, None)

    async def flush(self) -> OSError | None:
        """Wait until all changes are on disk.

        Return the error if they can't be written, else None. The next call tries again.
        """
        failed = self._store.error is not None
        try:
            await self._store.flush()
        except OSError as error:
            log.error("registrations_not_written", error=str(error))  # noqa: TRY400  # the error says it all
            return error
        if failed:
            log.info("registrations_written_again")
        return None

    def problems(self) -> Iterator[Problem]:
        """Yield the problems of the data directory."""
        if unreadable := self._store.unreadable:
            yield Problem(
                "registrations_unreadable",
                f"This version can't read {counted(len(unreadable), 'stored registration')}, "
                f"such as {min(unreadable)[1]!r}. Each stays on disk, and is not registered.",
                "Register it again, or run the version that has stored it.",
                warning=True,
            )
        if (error := self._store.error) is not None:
            yield Problem(
                "data_dir_not_writable",
                f"The agent can't write to {self._store.directory}: {error.strerror}. Changes of "
                "registrations take effect, but get an error and are lost at a restart.",
                f"Free space there, or make it writable. The agent tries every {RETRY_S:g} s.",
            )

    async def run(self) -> None:
        """Write changed statuses until cancelled; retry every `RETRY_S` after an error."""
        while True:
            self._changed.clear()
            if await self.flush() is None:
                await asyncio.sleep(PAUSE_S)
                await self._changed.wait()
            else:
                await asyncio.sleep(RETRY_S)

    def keep_outputs(self, rows: Iterable[Check]) -> None:
        """Store the outputs that the registry has of checks, so that a restart begins with them."""
        for row in rows:
            check, known = self._state.checks.get(row.check_id), self._kept.get(row.check_id)
            is_current = check is not None and check.machine.status is row.status
            if is_current and row.output != (known.output if known else ""):
                self._put_status(row.check_id, row.status, row.output)

    def keep_critical_times(self) -> None:
        """Store how long checks have been critical, so that a restart does not begin anew."""
        for check_id, check in self._state.checks.items():
            known = self._kept.get(check_id)
            stored_s = known.critical_s if known else 0.0
            if not 0 <= self._critical_s(check_id) - stored_s < CRITICAL_EVERY_S:
                self._put_status(check_id, check.machine.status, check.machine.output)

    def _critical_s(self, check_id: str) -> float:
        check = self._state.checks[check_id]
        since_s = check.machine.critical_since_s if check.definition.deregister_after_s else None
        return 0.0 if since_s is None else max(0.0, self._now() - since_s)

    def _edge(self, check_id: str) -> None:
        """Store the status of a check that was added, removed or changed.

        A status that equals the initial one of the definition is not stored: a restart begins with
        it anyway.
        """
        check = self._state.checks.get(check_id)
        if check is None:
            for table, ids in ((Table.STATUSES, self._kept), (Table.RESULTS, self._timed)):
                if check_id in ids:
                    self._store.remove(table, check_id)
                    self._changed.set()
            self._kept.pop(check_id, None)
            self._timed.discard(check_id)
            return
        status = check.machine.status
        if status is not (check.definition.status or Status.CRITICAL) or check_id in self._kept:
            self._put_status(check_id, status, check.machine.output)

    def _put_status(self, check_id: str, status: Status, output: str) -> None:
        known = KnownStatus(check_id, status, output, self._boot, self._critical_s(check_id))
        self._kept[check_id] = known
        self._store.put(Table.STATUSES, check_id, known)
        self._changed.set()


def boot_id() -> str:
    """Return an id that changes when the host starts; "" if the system has none."""
    try:
        return _BOOT_ID.read_text(encoding="ascii").strip()
    except OSError, ValueError:
        return ""
