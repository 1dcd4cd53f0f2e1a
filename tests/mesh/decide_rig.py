"""A mesh with one upstream, which records its events."""

import random
from typing import Any

from raftreg.core.config.chain import compile_chain
from raftreg.core.config.entry_table import ConfigTable
from raftreg.mesh.call_machine import CallMachine, Stage
from raftreg.mesh.decide import Mesh
from raftreg.mesh.events import (
    AttemptBegan,
    AttemptEnded,
    Event,
)
from raftreg.mesh.intention import Intentions
from raftreg.mesh.route import RoutingTable, compile_routes, direct_routes
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.steps import Done, Refusal
from raftreg.mesh.types import Call, Failure, Instance, Outcome
from raftreg.mesh.upstream import MeshTable, Moment, UpstreamConfig
from raftreg.model import ConfigEntry

GET = Call(method="GET", path="/x", source="web")
OK = Outcome(status=200, duration_s=0.01)
BAD = Outcome(status=503, duration_s=0.01)
RESET = Outcome(failure=Failure.RESET, duration_s=0.01)
PLAIN = ServiceSettings(breaker=None, breaker_by_page=False, outlier=None, learn=None)


def instances(*keys: str) -> list[Instance]:
    """Create instances with these keys."""
    return [Instance(key=key, address="127.0.0.1", port=at + 1) for at, key in enumerate(keys)]


def failing_over() -> RoutingTable:
    """Return the routes of "api", with "spare" as its failover."""
    entries = [
        ConfigEntry(kind="service-defaults", name=name, body={"Protocol": "http"})
        for name in ("api", "spare")
    ]
    failover = {"*": {"Service": "spare"}}
    entries.append(ConfigEntry(kind="service-resolver", name="api", body={"Failover": failover}))
    chain = compile_chain(ConfigTable(entries), "api", datacenter="dc1", trust_domain="t.consul")
    return compile_routes(chain)


class Rig:
    """A mesh with the upstream "api".

    Args:
        settings: Settings of "api".
        keys: Keys of its instances.
        intentions: Its intentions; None: all calls are allowed.
        others: Settings of further upstreams, with one instance each.
    """

    def __init__(
        self,
        settings: ServiceSettings = PLAIN,
        *,
        keys: tuple[str, ...] = ("a", "b"),
        intentions: Intentions | None = None,
        **others: ServiceSettings,
    ) -> None:
        self.events: list[Event] = []
        self.table = MeshTable(
            upstreams={
                "api": UpstreamConfig(routes=direct_routes("api"), intentions=intentions),
                **{name: UpstreamConfig(routes=direct_routes(name)) for name in others},
            },
            settings={"api": settings, **others},
        )
        self.mesh = Mesh(
            random.Random(3),
            self.events.append,
            table=self.table,
            moment=Moment(0.0, 1e9),
        )
        self.mesh.update("api", instances(*keys), 0.0)
        for name in others:
            self.mesh.update(name, instances(f"{name}-1"), 0.0)

    def begin(self, call: Call = GET, now_s: float = 1.0, **options: Any) -> CallMachine:
        """Begin a call to "api"."""
        return self.mesh.begin("api", call, now_s, **options)

    def done(self, outcome: Outcome, now_s: float = 1.0) -> CallMachine:
        """Run a call with this result, which must not be retried."""
        machine = self.begin(now_s=now_s)
        assert isinstance(machine.finished(outcome, now_s), Done)
        machine.close(now_s)
        return machine

    def told(self, kind: type[Event]) -> list[Any]:
        """Return the events of a kind."""
        return [event for event in self.events if isinstance(event, kind)]

    def at_rest(self) -> None:
        """Check that no call is open, and that nothing is held."""
        assert self.mesh.calls == 0
        for state in self.mesh.targets():
            assert state.in_flight == 0
            assert state.bulkhead.in_flight == 0
            assert state.bulkhead.waiting == state.bulkhead.streams == 0
        assert len(self.told(AttemptBegan)) == len(self.told(AttemptEnded))


def refusal(machine: CallMachine) -> Refusal:
    """Return the refusal with which a call ended."""
    assert isinstance(machine.step, Refusal)
    assert machine.stage is Stage.OVER
    return machine.step
