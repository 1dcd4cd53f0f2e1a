"""Follows the containers of an engine, and writes their instances to the agent.

Events, lists, inspections and writes have a task each. So a stop reaches the agent at once, however
long the engine takes for a list, and an outage of one side leaves the other as it is.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
import structlog

from raftreg.client.access.tokens import TokenSource
from raftreg.client.agent import AgentAPI
from raftreg.errors import Forbidden, InvalidRequest, NotFound, RaftregError, Rejected, TooLarge
from raftreg.problems.work import STANDING, note
from raftreg.runtime.clock import Clock
from raftreg_cli.containers.container import Container, is_stop_signal
from raftreg_cli.containers.engine import ENGINE_ERRORS, LIVE_STATES, Engine, Info, explain
from raftreg_cli.containers.instances import Rules, instances_of, network_mistakes
from raftreg_cli.containers.plan import AgentState, Change, plan, state_check_id
from raftreg_cli.mistakes import Mistake, MistakeLog

COMPARE_EVERY_S: Final = 10.0
_RETRY_S: Final = 1.0
#: Podman has no event for the start of a stop, but the container leaves its list. With many
#: containers the pause between two lists grows, to this multiple of the time that a list takes.
_POLL_S: Final = 0.5
_POLL_PAUSE_FACTOR: Final = 2
_REQUESTS_MAX: Final = 8

_log = structlog.get_logger(__name__)


class _Stop(NamedTuple):
    """A stop signal: its time by the engine's wall clock, and by the own monotonic one."""

    sent_s: float
    seen_s: float

    def is_over(self, container: Container, now_s: float) -> bool:
        """Return whether a container was started again since, or has survived the signal."""
        return self.sent_s < container.started_s or now_s - self.seen_s > container.survives_after_s


class Registrar:
    """Keeps the instances of an engine's containers registered at an agent.

    Args:
        engine: Client of the engine.
        info: Facts about the engine.
        agent: Client of the agent.
        rules: The options; the agent supplies node and address.
        clock: Measures how long a container has survived a stop signal.
        every_s: Time between two comparisons without an event.
        token: Returns the token of `agent`. Instances are registered again with each new one.
    """

    def __init__(
        self,
        engine: Engine,
        info: Info,
        agent: AgentAPI,
        rules: Rules,
        clock: Clock,
        every_s: float = COMPARE_EVERY_S,
        token: TokenSource = str,
    ) -> None:
        self._token, self._registered_with = token, ""
        self._engine = engine
        self._info = info
        self._agent = agent
        self._rules = rules
        self._clock = clock
        self._every_s = every_s
        self._containers: dict[str, Container] = {}
        self._unread: dict[str, Mistake] = {}
        self._stops: dict[str, _Stop] = {}
        #: Ids of the containers to inspect next, and of those that ask for an instance.
        self._due: set[str] = set()
        self._wanted: set[str] = set()
        self._driver = ""
        self._must_list = asyncio.Event()
        self._must_inspect = asyncio.Event()
        self._must_write = asyncio.Event()
        self._has_list = asyncio.Event()
        self._has_compared = False
        self._outages: set[str] = set()
        self._mistakes = MistakeLog()

    async def run(self) -> None:
        """Run until it is cancelled. Instances then stay as they are.

        Raises:
            Forbidden: The agent does not accept the token at the start.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_events())
            group.create_task(self._follow_containers())
            group.create_task(self._read_network())
            await self._has_list.wait()
            await self._write_to_agent()

    # -- the engine --------------------------------------------------------------------------

    async def _follow_events(self) -> None:
        """Handle events. Ask for a list whenever their stream opens, and when it first fails."""
        has_failed = False
        while True:
            try:
                async with self._engine.events() as events:
                    self._must_list.set()
                    await self._has_list.wait()  # a container may have a stop signal of its own
                    async for event in events:
                        has_failed, key = False, event.actor.id
                        if is_stop_signal(event.signal, self._containers.get(key)):
                            self._stops[key] = _Stop(event.time_ns / 1e9, self._clock.monotonic())
                            self._must_write.set()
                        self._inspect_soon({key})
            except ENGINE_ERRORS as error:
                if not has_failed:
                    has_failed = True
                    self._must_list.set()
                    effect = f"changes may take {self._every_s:g} s until events arrive"
                    _log.warning("events_unavailable", error=explain(error), effect=effect)
            await asyncio.sleep(_RETRY_S)

    async def _follow_containers(self) -> None:
        """List and inspect containers, with or without events."""
        while True:
            await _take(self._must_list, _RETRY_S)
            try:
                await self._read_containers()
            except* ENGINE_ERRORS as errors:
                self._note_outage("engine", explain(errors.exceptions[0]))

    async def _read_containers(self) -> None:
        """Read all containers, and keep them up to date until a list fails."""
        await _each(self._inspect, await self._list())
        self._has_list.set()
        self._note_outage("engine", "")
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_listing())
            group.create_task(self._keep_inspecting())
            while True:
                await _take(self._must_list)
                self._inspect_soon(await self._list())

    async def _read_network(self) -> None:
        """Learn the driver of `--network`, which may be created later."""
        while self._rules.network and not self._driver:
            with suppress(*ENGINE_ERRORS):
                self._driver = await self._engine.network_driver(self._rules.network)
            await asyncio.sleep(self._every_s)

    def _inspect_soon(self, keys: set[str]) -> None:
        self._due |= keys
        self._must_inspect.set()

    async def _keep_listing(self) -> None:
        """Poll the list of Podman, and read all containers regularly in case events are lost."""
        now = asyncio.get_running_loop().time
        inspect_at_s, took_s = now() + self._every_s, 0.0
        while True:
            poll_s = max(_POLL_S, _POLL_PAUSE_FACTOR * took_s)
            await asyncio.sleep(poll_s if self._info.is_podman else inspect_at_s - now())
            began_s = now()
            listed = await self._list()
            took_s = now() - began_s
            if now() >= inspect_at_s:
                inspect_at_s = now() + self._every_s
                self._inspect_soon(listed - (self._containers.keys() - self._wanted))

    async def _keep_inspecting(self) -> None:
        while True:
            await _take(self._must_inspect)
            due, self._due = self._due, set()
            await _each(self._inspect, due)

    async def _list(self) -> set[str]:
        """Return the ids of the live containers. Forget others, unless they changed meanwhile."""
        known = self._containers.keys() | self._unread.keys() | self._stops.keys()
        before = {key: self._containers.get(key) for key in known}
        listed = await self._engine.live_ids(is_podman=self._info.is_podman)
        for key in known - listed:
            if self._containers.get(key) is before[key]:
                self._forget(key)
        return listed

    def _forget(self, key: str) -> None:
        for table in (self._containers, self._unread, self._stops):
            if table.pop(key, None):
                self._must_write.set()

    async def _inspect(self, key: str) -> None:
        """Read a container, or forget it if it has ended. After an error it stays as it was."""
        try:
            container = await self._engine.inspect(key)
        except ENGINE_ERRORS as error:
            # A Docker that exits closes its socket, and then stops its containers.
            if key not in self._containers or key not in self._stops:
                text = f"the engine does not describe it: {explain(error)}"
                self._unread[key] = Mistake(f"container {key[:12]}", text)
            return
        if container is None or container.state.status not in LIVE_STATES:
            self._forget(key)
            return
        self._unread.pop(key, None)
        stop = self._stops.get(key)
        is_over = stop is not None and stop.is_over(container, self._clock.monotonic())
        if is_over:
            del self._stops[key]
        if is_over or container != self._containers.get(key):
            self._containers[key] = container
            self._must_write.set()

    # -- the agent ---------------------------------------------------------------------------

    async def _write_to_agent(self) -> None:
        while True:
            wait_s = self._every_s
            try:
                await self._compare()
                self._note_outage("agent", "")
            except* RaftregError as errors:
                error = errors.exceptions[0]
                if isinstance(error, Forbidden) and not self._has_compared:
                    raise
                self._note_outage("agent", str(error))
                wait_s = min(wait_s, _RETRY_S)
            await _take(self._must_write, wait_s)

    async def _compare(self) -> None:
        member = (await self._agent.self())["Member"]
        rules = msgspec.structs.replace(self._rules, node=member["Name"], address=member["Addr"])
        agent = AgentState(await self._agent.services(), await self._agent.checks())
        if not self._has_compared:
            self._has_compared = True
            _log.info("registrar_started", engine=self._engine.host, node=rules.node)
        mapped = {key: instances_of(each, rules) for key, each in self._containers.items()}
        self._wanted = {key for key, (found, wrong) in mapped.items() if found or wrong}
        instances = [instance for found, _ in mapped.values() for instance in found]
        mistakes = [mistake for _, wrong in mapped.values() for mistake in wrong]
        mistakes += [*self._unread.values(), *network_mistakes(rules, self._driver)]
        unknown = self._unread.keys() - self._containers.keys()
        anew = (token := self._token()) != self._registered_with
        changes, conflicts = plan(
            instances, agent, self._info.directory, stopping=self._stops, unread=unknown, anew=anew
        )
        refusals = await _each(self._apply, changes)
        self._registered_with = token
        self._mistakes.update([*mistakes, *conflicts, *filter(None, refusals)])

    async def _apply(self, change: Change) -> Mistake | None:
        """Write a change. Return the agent's refusal, if any."""
        key = change.service_id
        try:
            if change.deregister:
                await self._agent.deregister_service(key)
                _log.info("instance_deregistered", instance=key)
            if change.register:
                await self._agent.register_service(change.register, replace_existing_checks=True)
                _log.info("instance_registered", instance=key, object=change.subject)
            if change.health:
                status, output = change.health
                await self._agent.update_check(state_check_id(key), status, output=output)
                _log.info("instance_changed", instance=key, status=status.value)
        except (Forbidden, InvalidRequest, NotFound, Rejected, TooLarge) as error:
            return Mistake(change.subject, f"the agent refuses it: {error.message}")
        return None

    # -- both --------------------------------------------------------------------------------

    def _note_outage(self, side: str, error: str) -> None:
        """Log the start of an outage once, and its end, which an empty `error` means."""
        note(f"The connection to the {side}", error, STANDING)
        if error and side not in self._outages:
            self._outages.add(side)
            _log.warning("connection_failed", to=side, error=error)
        elif not error and side in self._outages:
            self._outages.remove(side)
            _log.info("connection_restored", to=side)


async def _take(event: asyncio.Event, limit_s: float | None = None) -> None:
    """Wait for an event, or for a time; then clear it."""
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            await event.wait()
    event.clear()


async def _each[T, U](function: Callable[[T], Awaitable[U]], items: Iterable[T]) -> list[U]:
    """Call a function for all items in their order, with a few calls at a time."""
    slots = asyncio.Semaphore(_REQUESTS_MAX)

    async def call(item: T) -> U:
        async with slots:
            return await function(item)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(call(item)) for item in items]
    return [task.result() for task in tasks]
