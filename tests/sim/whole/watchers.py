"""Clients that watch at every host, and judge each response by the time of the true changes."""

import asyncio
import math
import re
from functools import partial
from itertools import chain, count, product

from jepsen_like.client import Response
from raftreg.core.state import State
from raftreg.http.reads.source_age import CURRENT_S
from tests.sim.scheduler import Violation
from tests.sim.states import Rare
from tests.sim.whole.process import Process
from tests.sim.whole.scene import Scene

#: A query that is not stale fails this long after its host has lost every current source.
SILENT_S_MAX = 6.0
#: A stale query leaves a source that is not current within this time, if there is a better one.
MOVES_S_MAX = 10.0
_AGE_SLACK_S = 0.5
_WAKES_S = 1.0
_BEATS = (
    ("kv/beat?", "kv/beat?consistent&", "kv/beat?stale&", "kv/bea?recurse&"),
    ("health/service/beat?", "health/service/beat?stale&", "catalog/service/beat?stale&"),
)
_OTHERS = (
    "session/list?",
    "kv/raw/?recurse&",
    "kv/ttl/?keys&",
    "catalog/services?stale&",
    "catalog/nodes?",
    "health/service/web?passing&stale&",
    "health/state/critical?",
)
_NUMBER = re.compile(rb'"(?:Flags|Port|ServicePort)": ?(\d+)')


class Watchers:
    """Writes a rising number into a key and an instance, and watches these and other results."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._numbers = count(1)
        self._current = 0
        self._outdated_at: dict[int, float] = {}
        #: Waiting queries by host and path: time of sending, and the number seen before.
        self._waiting: dict[tuple[Process, str], tuple[float, int]] = {}
        scene.world.witness.on_applied = self.applied

    def begin(self) -> None:
        """Start all clients."""
        scene, spawn = self._scene, self._scene.world.spawn
        scene.demand("PUT", "catalog/register", {"Node": "beat", "Address": "10.1.0.1"})
        scene.demand("PUT", "txn", self._beat())
        scene.world.run(0.5)
        spawn(self._write)
        spawn(self._come_and_go)
        for host in scene.hosts:
            for paths in _BEATS:
                spawn(partial(self._watch_beat, host, scene.rng.choice(paths)))
            spawn(partial(self._watch_other, host, scene.rng.choice(_OTHERS)))

    def _beat(self) -> object:
        number = next(self._numbers)
        service = {"ID": "beat", "Service": "beat", "Port": number}
        return [
            {"KV": {"Verb": "set", "Key": "beat", "Flags": number}},
            {"Service": {"Verb": "set", "Node": "beat", "Service": service}},
        ]

    async def _write(self) -> None:
        while True:
            await asyncio.sleep(self._scene.rng.uniform(0.5, 3.0))
            await self._scene.call("PUT", "txn", self._beat(), timeout_s=2 + self._scene.slack_s)

    async def _come_and_go(self) -> None:
        """Let short watches of similar topics end beside the long ones, which must stay."""
        scene = self._scene
        while True:
            await asyncio.sleep(1)
            path = scene.rng.choice(("kv/any?recurse&", "kv/any/?recurse&", "kv/beat?"))
            index = max(scene.world.witness.history.applied_at)
            await scene.call("GET", f"{path}index={index}&wait=50ms", timeout_s=1)

    def applied(self, state: State) -> None:
        """Note the newest state."""
        if (row := state.kv.rows.get("beat")) is not None and row.flags != self._current:
            self._outdated_at[self._current] = self._scene.now
            self._outdated_at[row.flags], self._current = math.inf, row.flags

    def read_everywhere(self) -> None:
        """Read in each mode at each host. An impaired host may refuse, but must not lie."""
        for host, path in product(self._scene.hosts, chain(*_BEATS)):
            self._scene.world.spawn(partial(self._read, host, path))

    async def _read(self, host: Process, path: str) -> tuple[int, int] | None:
        """Return the index and the number of a response; None after an excused failure."""
        scene, sent_at, what = self._scene, self._scene.now, f"{path} at {host.name}"
        response = await scene.call("GET", path, at=host, timeout_s=25)
        if response.status in {200, 404}:
            return response.index, self._judge(host, what, response, sent_at)
        if sent_at >= scene.steady_since and host.name not in scene.impaired:
            raise Violation(f"{what} fails: {response.status} {response.body}")
        return None

    async def _watch_beat(self, host: Process, path: str) -> None:
        scene, index, number = self._scene, 0, self._current
        while True:
            self._waiting[host, path] = (scene.now, number)
            query = f"index={index}&wait={scene.rng.choice((2, 20))}s" if index else ""
            found = await self._read(host, path + query)
            del self._waiting[host, path]
            if found:
                index, number = found
                continue
            scene.world.witness.reached(Rare.WATCH_FAILED)
            index = scene.rng.choice((0, index))
            await asyncio.sleep(1)

    def _judge(self, host: Process, what: str, response: Response, sent_at: float) -> int:
        """Check that a response is as new as it claims; return its number."""
        scene, found = self._scene, _NUMBER.search(response.body)
        number = int(found[1]) if found else 0
        age_s = int(response.headers["x-consul-lastcontact"]) / 1000
        outdated_at = self._outdated_at.get(number, math.inf)
        # A killed agent may start with a view that it saved before the first write.
        is_saved = host.name in scene.world.agents and host.started_at > outdated_at
        if not found and not (is_saved and "stale" in what and scene.now - age_s < outdated_at):
            raise Violation(f"{what} says that nothing exists")
        if "stale" in what:
            allowed_s = age_s * 1.05 + _AGE_SLACK_S
        elif outdated_at < sent_at and ("index=" not in what or "consistent" in what):
            raise Violation(f"{what} misses a write from before the request")
        else:
            allowed_s = SILENT_S_MAX
        old_s = scene.now - max(outdated_at, scene.judged_since)
        if old_s > allowed_s + scene.slack_s:
            raise Violation(f"{what} is {old_s:.1f} s old, and reports an age of {age_s:.1f} s")
        return number

    def check(self) -> None:
        """Check that no query waits for a change that has happened long ago."""
        scene = self._scene
        for (host, path), (sent_at, number) in self._waiting.items():
            is_lost = not host.running or host.started_at > sent_at
            if is_lost or ("stale" in path and host.name in scene.impaired):
                continue
            since = max(sent_at, self._outdated_at.get(number, math.inf), scene.judged_since)
            limit_s = (MOVES_S_MAX if "stale" in path else SILENT_S_MAX) * 1.05 + scene.slack_s
            if scene.now - since > limit_s:
                raise Violation(
                    f"the watch {path} at {host.name} misses a change for {limit_s:g} s"
                )

    async def _watch_other(self, host: Process, path: str) -> None:
        """Check that each change of a result raises its index, and ends the wait at once."""
        scene, index, body = self._scene, 0, b""
        while True:
            sent_at, source = scene.now, scene.source_of(host)
            response = await scene.call("GET", f"{path}index={index}&wait=3s", at=host)
            if response.status not in {200, 404}:
                index = 0
                await asyncio.sleep(1)
                continue
            is_judged = sent_at > scene.steady_since and host.name not in scene.impaired
            if is_judged and index and response.body != body:
                changed_at = scene.world.witness.history.applied_at[response.index]
                moved_at = scene.judged_since + MOVES_S_MAX if "stale" in path else 0.0
                late_s = scene.now - max(sent_at, changed_at, moved_at)
                # An agent stays at a server with a slow disk while that is current.
                lag_s = CURRENT_S if source and source.name in scene.impaired else 0.0
                if late_s > _WAKES_S + lag_s + scene.slack_s:
                    raise Violation(f"a change does not wake the watch {path} at {host.name}")
            index, body = response.index, response.body
