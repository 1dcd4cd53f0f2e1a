"""Sends the failures of a long-running program to its agent, which lists the lasting ones."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from raftreg.client.failures import transient
from raftreg.client.requester import Requester
from raftreg.errors import ConfigurationError, Conflict, RaftregError
from raftreg.problems import LOOK_EVERY_S
from raftreg.problems.work import CHARS_MAX, NAMES_MAX, WORK_PATH, Kind, WorkReport, collector, note

#: Time limit of a report. The last one delays the exit of a program that has failed.
_DEADLINE_S: Final = 1.0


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
        #: Failures in a row, `Kind.stays_after`, and the last cause.
        self._failing: dict[str, tuple[int, int, str]] = {}
        self._failed: set[str] = set()
        self._mended: list[str] = []

    def note(self, name: str, cause: str, kind: Kind) -> None:
        count, *_ = self._failing.pop(name, (0,))
        if cause:
            self._failing[name] = count + 1, kind.stays_after, cause
            self._failed.add(name)
            if len(self._failing) > NAMES_MAX:  # the work that is retried will return
                self._failing.pop(min(self._failing, key=lambda key: self._failing[key][1]))
            self._failed.intersection_update(self._failing)
        elif count and name not in self._mended:
            self._mended = [*self._mended, name][-NAMES_MAX:]

    def take(self, *, is_last: bool = False) -> tuple[tuple[str, str], ...]:
        """Return the attempts to report. Work that stays failed ends with the program."""
        rows = [(name, "") for name in self._mended]
        for name, (count, stays_after, cause) in self._failing.items():
            if count >= stays_after > 0 or (name in self._failed and not stays_after):
                told = f"{cause} ({count} times in a row)" if count > 1 else cause
                rows.append((name, "" if is_last and stays_after else told))
        self._failed, self._mended = set(), []
        return tuple((_cut(name), _cut(cause)) for name, cause in rows)

    async def run(self) -> None:
        """Send reports until cancelled. An empty one shows a new token while that is valid."""
        token = None
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            if (attempts := self.take()) or token != self._client.present_token():
                token = self._client.present_token()
                await self.send(attempts)

    async def send(self, attempts: tuple[tuple[str, str], ...]) -> None:
        with suppress(RaftregError):  # also the 404 of an agent of 0.5
            await self._client.request(
                "PUT",
                WORK_PATH,
                params={"dc": None},
                json=WorkReport(self._program, attempts),
                deadline_s=_DEADLINE_S,
                repeat_s=0.0,
            )


@asynccontextmanager
async def reporting(
    client: Requester, program: str, *, is_attended: bool = False
) -> AsyncIterator[None]:
    """Report the notes of a block, and the error that ends it. A failed report is dropped.

    The end of a program that `is_attended` is not reported: its user sees the error.
    """
    outbox = _Outbox(client, program)
    # No task group: it would wrap the errors of the block, and a bug here would end the program.
    repeating = asyncio.get_running_loop().create_task(outbox.run())
    with collector.set(outbox.note):
        try:
            yield
        except (RaftregError, ExceptionGroup) as error:
            first: BaseException = error
            while isinstance(first, ExceptionGroup):
                first = first.exceptions[0]
            if isinstance(first, RaftregError) and not isinstance(first, Conflict):  # a busy lock
                note_error("The process", first)
            raise
        finally:
            repeating.cancel()
            rows = outbox.take(is_last=True)
            if attempts := tuple(row for row in rows if not (is_attended and row[1])):
                await outbox.send(attempts)


def _cut(text: str) -> str:
    return text.encode(errors="replace").decode()[:CHARS_MAX]  # a file name may not be UTF-8
