"""Main loop of `raftreg template`: renders templates, replaces files and runs commands.

All steps run in one task, one after the other. A failed step is logged and leaves the old state. It
is repeated after a growing delay, or when the data has changed.
"""

import asyncio
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from random import Random
from typing import assert_never

import jinja2.debug  # noqa: F401  # Jinja would import it at the first error in a template
import structlog
from msgspec.structs import replace

from raftreg.client.api import RegistryClient
from raftreg.client.retry import Backoff
from raftreg.client.work_reports import cause_of
from raftreg.errors import ConfigurationError, RaftregError
from raftreg.problems.work import AT_CHANGES, STANDING, Kind, attempt, note
from raftreg.runtime.clock import Clock
from raftreg_cli.supervise.invoke import Ended, invoke
from raftreg_cli.template import files
from raftreg_cli.template.engine import Complete, Failed, Template, Waiting
from raftreg_cli.template.follow import Follower
from raftreg_cli.template.functions import Query
from raftreg_cli.template.spec import CANDIDATE, Argv, Plan, Spec, Wait

_RETRY = Backoff(first_s=1.0, max_s=60.0)
_FAILED = 1
_log = structlog.get_logger(__name__)


class Debounce:
    """Delays rendering until a burst of changes is over.

    Rendering is due `min_s` after the last change, and at most `max_s` after the first one.

    Args:
        wait: The two times.
    """

    def __init__(self, wait: Wait) -> None:
        self._wait = wait
        self._latest = 0.0
        self.at: float | None = None

    def changed(self, now: float) -> None:
        """Record a change."""
        if self.at is None:
            self._latest = now + self._wait.max_s
        self.at = min(now + self._wait.min_s, self._latest)

    def now(self, now: float) -> None:
        """Make rendering due at once."""
        self.at = now

    def take(self, now: float) -> bool:
        """Return whether rendering is due; if so, wait for the next change."""
        if self.at is None or now < self.at:
            return False
        self.at = None
        return True


class Attempts:
    """Time of the next attempt of a step that may fail.

    Args:
        now: Time of the first attempt.
    """

    def __init__(self, now: float) -> None:
        self.due_at = now
        self._failures = 0

    def failed(self, now: float, rng: Random) -> None:
        """Schedule the next attempt, with a longer delay after each failure."""
        self.due_at = now + _RETRY.delay_s(self._failures, rng)
        self._failures += 1


class Job:
    """State of one template and its file.

    Attributes:
        spec: Paths and commands.
        template: The template.
        used: Queries of the last rendering.
        complete: The last rendering had the results of all its queries.
        due: Time of the next rendering.
        text: Rendered text that is not written yet; None when there is none.
        attempts: Attempts to write the text.
        settled: The file was written once.
        shown: Last output of a dry run.
    """

    def __init__(self, spec: Spec, wait: Wait, template: Template, now: float) -> None:
        self.spec = spec
        self.template = template
        self.used: frozenset[Query] = frozenset()
        self.complete = False
        self.due = Debounce(wait)
        self.due.now(now)
        self.text: bytes | None = None
        self.attempts = Attempts(now)
        self.settled = False
        self.shown: bytes | None = None

    def note(self, step: str, cause: str, kind: Kind = AT_CHANGES) -> None:
        """Record the result of a step; `cause` is "" for a success."""
        note(f"{step} {self.spec.destination}", cause, kind)


class Loop:
    """Keeps the files of a plan up to date.

    Args:
        client: Client of the registry.
        plan: Reads the plan; called again by `reload`.
        variables: Environment variables for templates.
        clock: Source of time.
        rng: Source of jitter.
        once: End after each file was written once, or at the first failure.
        dry: Print the texts instead of writing files, and run no commands.
    """

    def __init__(
        self,
        client: RegistryClient,
        plan: Callable[[], Plan],
        variables: Mapping[str, str],
        *,
        clock: Clock,
        rng: Random,
        once: bool = False,
        dry: bool = False,
    ) -> None:
        self._client = client
        self._plan = plan
        self._variables = variables
        self._clock = clock
        self._rng = rng
        self._once = once
        self._dry = dry
        self._jobs: list[Job] = []
        self._commands: dict[Argv, tuple[Spec, Attempts]] = {}
        self._wake = asyncio.Event()
        self._stopping = False
        self._reloading = False

    def reload(self) -> None:
        """Reload plan and templates in the next round. Invalid ones change nothing."""
        self._reloading = True
        self._wake.set()

    def stop(self) -> None:
        """Let `run` end after its present step."""
        self._stopping = True
        self._wake.set()

    async def run(self) -> int:
        """Run until `stop`, or once; return the exit code.

        Raises:
            ConfigurationError: The plan is invalid at the start; with `once`, a template failed.
            RaftregError: With `once`, the registry could not be reached.
        """
        self._jobs = self._load()
        self._resume_commands()
        patience_s = self._client.timeout_s if self._once else None
        async with asyncio.TaskGroup() as group:
            follower = Follower(self._client, group, self._changed, patience_s)
            code = await self._rounds(follower)
            follower.use(())
        return code

    def _load(self) -> list[Job]:
        """Read the plan and all templates. An invalid one is a ConfigurationError."""
        plan, now = self._plan(), self._clock.monotonic()
        return [
            Job(spec, plan.wait, Template(spec.source, self._variables), now) for spec in plan.specs
        ]

    def _resume_commands(self) -> None:
        """Schedule the commands that an earlier process did not complete."""
        for job in self._jobs:
            if job.spec.command and not self._dry and files.marked(job.spec.destination):
                self._schedule(job.spec)

    def _schedule(self, spec: Spec) -> None:
        """Let a template's command run in this round. Equal commands run once."""
        attempts = Attempts(self._clock.monotonic())
        if before := self._commands.get(spec.command):  # its failures keep their name
            spec = replace(spec, destination=before[0].destination)
        self._commands[spec.command] = (spec, attempts)

    def _changed(self, query: Query) -> None:
        """Schedule the templates that use a query whose result has changed."""
        now = self._clock.monotonic()
        for job in self._jobs:
            if query not in job.used:
                continue
            if job.complete:
                job.due.changed(now)
            else:
                job.due.now(now)  # the first rendering waits for this result
        self._wake.set()

    async def _rounds(self, follower: Follower) -> int:
        """Do all steps that are due, then wait for the next; return the exit code."""
        while not self._stopping:
            self._wake.clear()
            if self._reloading:
                self._reload()
            for job in self._jobs:
                if job.due.take(self._clock.monotonic()):
                    self._render(job, follower)
            follower.use(query for job in self._jobs for query in job.used)
            succeeded = await self._write_all() and await self._run_commands()
            if self._once and (not succeeded or self._done()):
                return 0 if succeeded else _FAILED
            await self._wait()
        return 0

    def _done(self) -> bool:
        """Return whether each file was written, and all commands have succeeded."""
        return not self._commands and all(job.settled for job in self._jobs)

    def _has_waiting(self) -> bool:
        """Return whether a change is not rendered yet."""
        return any(job.due.at is not None for job in self._jobs)

    def _reload(self) -> None:
        """Replace plan and templates. If one is invalid, log it and keep the old ones."""
        self._reloading = False
        try:
            before, self._jobs = self._jobs, self._load()
        except RaftregError as error:
            _log.error("not_reloaded", reason=error.message)
            note("The reload", cause_of(error), STANDING)
        else:
            note("The reload", "")
            for job in before:
                job.note("Rendering", "")
                job.note("Writing", "")
            self._resume_commands()
            _log.info("reloaded", templates=len(self._jobs))

    async def _wait(self) -> None:
        """Wait for a change, or until the next step is due."""
        due = [job.due.at for job in self._jobs if job.due.at is not None]
        due += [job.attempts.due_at for job in self._jobs if job.text is not None]
        due += [attempts.due_at for _, attempts in self._commands.values()]
        limit_s = max(0.0, min(due) - self._clock.monotonic()) if due else None
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await self._wake.wait()

    # -- steps of a job --------------------------------------------------------------------------

    def _render(self, job: Job, follower: Follower) -> None:
        """Render a template. Its text is written later; without all results there is none yet.

        An error is logged. With `once` it is raised as a ConfigurationError.
        """
        found = job.template.render(follower.results)
        job.used = found.used
        match found:
            case Waiting():
                job.complete = False
            case Failed():
                job.complete = True
                if self._once:
                    raise ConfigurationError(found.message)
                _log.error("not_rendered", file=str(job.spec.destination), reason=found.logged)
                job.note("Rendering", found.logged, STANDING._replace(about=found.about))
            case Complete():
                job.note("Rendering", "")
                job.complete = True
                job.text = found.text
                job.attempts = Attempts(self._clock.monotonic())
            case _:
                assert_never(found)

    async def _write_all(self) -> bool:
        """Write all texts that are due; return False when one failed."""
        succeeded = True
        for job in self._jobs:
            now = self._clock.monotonic()
            if job.text is None or job.attempts.due_at > now:
                continue
            try:
                with attempt(f"Writing {job.spec.destination}", self._has_waiting):
                    await self._write(job, job.text)
            except (OSError, ConfigurationError) as problem:
                succeeded = False
                job.attempts.failed(self._clock.monotonic(), self._rng)
                _log.error("not_written", file=str(job.spec.destination), reason=str(problem))
                job.note("Writing", str(problem))
            else:
                job.note("Writing", "")
                job.text, job.settled = None, True
        return succeeded

    async def _write(self, job: Job, text: bytes) -> None:
        """Replace a file if its text differs, and schedule its command.

        The check runs first: if it fails, the file stays, and the error is raised.
        """
        spec = job.spec
        if self._dry:
            _show(job, text)
            return
        if await asyncio.to_thread(files.current, spec.destination) == text:
            return
        staged = await asyncio.to_thread(files.stage, spec.destination, text, spec.mode)
        try:
            if spec.check:
                await self._check(spec, str(staged.absolute()))
            if spec.command:
                await asyncio.to_thread(files.mark, spec.destination)
            await asyncio.to_thread(files.commit, staged, spec.destination)
        except BaseException:
            files.discard(staged)
            raise
        _log.info("written", file=str(spec.destination), size_bytes=len(text))
        if spec.command:
            self._schedule(spec)

    async def _check(self, spec: Spec, staged: str) -> None:
        """Run the check of a file with the new text.

        A failure is a ConfigurationError.
        """
        arguments = [part.replace(CANDIDATE, staged) for part in spec.check]
        ended = await self._invoke(arguments, spec.command_timeout_s)
        if ended.timed_out or ended.code:
            reason = "timed out" if ended.timed_out else f"ended with {ended.code}"
            raise ConfigurationError(f"the check {reason}; --once shows its output")

    async def _invoke(self, arguments: Sequence[str], timeout_s: float) -> Ended:
        """Run a program. Its output may have secrets, so only a single run shows it, on failure."""
        ended = await invoke(arguments, timeout_s=timeout_s, capture=True)
        if self._once and (ended.code or ended.timed_out):
            sys.stderr.write(f"{ended.output.strip()}\n")
        return ended

    async def _run_commands(self) -> bool:
        """Run the commands that are due, once each for all files; return False when one failed."""
        succeeded = True
        for command, (spec, attempts) in list(self._commands.items()):
            if attempts.due_at > self._clock.monotonic():
                continue
            name = f"The command of {spec.destination}"
            with attempt(name, lambda: len(self._commands) > 1 or self._has_waiting()):
                ended = await self._invoke(command, spec.command_timeout_s)
            note(name, ended.failure(command[0]), AT_CHANGES)
            fields = {"program": command[0], "code": ended.code}
            if ended.code == 0 and not ended.timed_out:
                del self._commands[command]
                for job in self._jobs:
                    if job.spec.command == command:
                        files.unmark(job.spec.destination)
                _log.info("command_ran", **fields)
                continue
            succeeded = False
            attempts.failed(self._clock.monotonic(), self._rng)
            _log.error("command_failed", timed_out=ended.timed_out, **fields)
        return succeeded


def _show(job: Job, text: bytes) -> None:
    """Print the text of a dry run, unless it was printed last."""
    if text != job.shown:
        job.shown = text
        sys.stderr.write(f"# {job.spec.destination}\n")
        sys.stdout.buffer.write(text)
        sys.stdout.buffer.flush()
