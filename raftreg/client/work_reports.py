"""Sends the failures of a long-running program to its agent, which lists the lasting ones."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from raftreg.client.failures import transient
from raftreg.client.requester import Requester
from raftreg.errors import ConfigurationError, Conflict, RaftregError
from raftreg.problems import LOOK_EVERY_S, work
from raftreg.problems.thresholds import KEYS_MAX, LASTING_S, RUNS_WELL
from raftreg.problems.work import CHARS_MAX, NAMES_MAX, WORK_PATH, Kind, Life, WorkReport, note

#: Time limit of a report. The last one delays the exit of a program by this at most.
_DEADLINE_S: Final = 1.0
#: The same for the end of a standing program. An agent notices a longer stall of its own.
_END_DEADLINE_S: Final = 2 * LOOK_EVERY_S
_PROCESS: Final = "The process"


def cause_of(error: RaftregError) -> str:
    """Describe an error. The details of a `ConfigurationError` may quote a file or an output."""
    is_own = isinstance(error, ConfigurationError)
    return error.message.partition(": ")[0] if is_own else error.message


def note_error(name: str, error: RaftregError) -> None:
    """Note a failure, except for an outage of the registry, which has its own problems."""
    if not transient(error):
        note(name, cause_of(error))


class _Outbox:
    """The attempts that the next report tells."""

    def __init__(self, client: Requester, program: str) -> None:
        self._client, self._program = client, _cut(program)
        #: Failures in a row, their kind, and the last cause.
        self._failing: dict[str, tuple[int, Kind, str]] = {}
        self._failed: set[str] = set()
        self._mended: dict[str, str] = {}
        #: Work that has succeeded. Its first success may end the failures of an earlier process.
        self._known: set[str] = set()
        self.life: Life = ""

    def note(self, name: str, cause: str, kind: Kind) -> None:
        count, failed, _ = self._failing.pop(name, (0, None, ""))
        if cause not in ("", RUNS_WELL):
            count += kind.has_ended
            told = f"{cause} ({count} times in a row)" if count > 1 and kind.has_ended else cause
            self._failing[name] = count, kind, told
            self._failed.add(name)
            if len(self._failing) > NAMES_MAX:  # the work that is retried will return
                stays = {name: each[1].stays_after for name, each in self._failing.items()}
                del self._failing[min(stays, key=stays.__getitem__)]
            self._failed.intersection_update(self._failing)
        elif failed:  # before the first successes
            self._mended.pop(name, None)
            self._mended = dict([(name, cause), *self._mended.items()][:KEYS_MAX])
        elif name not in self._known and len(self._known) < KEYS_MAX:
            self._mended[name] = cause
            self._known.update(() if cause else (name,))

    def take(self, *, is_last: bool = False) -> tuple[tuple[str, str], ...]:
        """Return the attempts to report. Work that stays failed ends with the program."""
        rows = [(name, self._mended.pop(name)) for name in [*self._mended][:NAMES_MAX]]
        for name, (count, kind, cause) in self._failing.items():
            if max(count, 1) >= kind.stays_after and (kind.stays_after or name in self._failed):
                rows.append((name, "" if is_last and kind.stays_after else cause))
        self._failed = set()
        return tuple((_cut(name), _cut(cause)) for name, cause in rows)

    async def run(self, *, is_standing: bool) -> None:
        """Send reports until cancelled. An empty one shows a new token while that is valid."""
        token = None
        for ran_s in itertools.count(LOOK_EVERY_S, LOOK_EVERY_S):
            await asyncio.sleep(LOOK_EVERY_S)
            self.life = "runs" if is_standing else ""
            if ran_s == LASTING_S:
                self.note(_PROCESS, RUNS_WELL, work.RETRIED)
            is_due = is_standing and not ran_s % work.ALIVE_EVERY_S
            if (attempts := self.take()) or is_due or token != self._client.present_token():
                token = self._client.present_token()
                await self.send(attempts)

    async def send(self, attempts: tuple[tuple[str, str], ...]) -> None:
        about = ((_cut(name), _cut(it[1].about)) for name, it in self._failing.items())
        report = WorkReport(self._program, attempts, tuple(it for it in about if it[1]), self.life)
        with suppress(RaftregError):  # also the 404 of an agent of 0.5
            await self._client.request(
                "PUT",
                WORK_PATH,
                params={"dc": None},
                json=report,
                deadline_s=_END_DEADLINE_S if self.life == "ends" else _DEADLINE_S,
                repeat_s=0.0,
            )


@asynccontextmanager
async def reporting(
    client: Requester, program: str, *, is_attended: bool = False, is_standing: bool = False
) -> AsyncIterator[None]:
    """Report the notes of a block, and the error that ends it. A failed report is dropped.

    The end of a program that `is_attended` is not reported: its user sees the error. The agent
    misses a program that `is_standing` after an error, or if it ends without a last report.
    """
    outbox = _Outbox(client, program)
    # No task group: it would wrap the errors of the block, and a bug here would end the program.
    repeating = asyncio.get_running_loop().create_task(outbox.run(is_standing=is_standing))
    has_failed = False
    with work.collector.set(outbox.note):
        try:
            yield
            note(_PROCESS, "")
        except (RaftregError, ExceptionGroup) as error:
            first: BaseException = error
            while isinstance(first, ExceptionGroup):
                first = first.exceptions[0]
            if isinstance(first, RaftregError) and not isinstance(first, Conflict):  # a busy lock
                note_error(_PROCESS, first)
                has_failed = True
            raise
        finally:
            repeating.cancel()
            rows = outbox.take(is_last=True)
            if outbox.life and not has_failed:
                outbox.life = "ends"
            attempts = tuple(row for row in rows if not (is_attended and row[1]))
            if attempts or outbox.life:
                await outbox.send(attempts)


def _cut(text: str) -> str:
    return text.encode(errors="replace").decode()[:CHARS_MAX]  # a file name may not be UTF-8
