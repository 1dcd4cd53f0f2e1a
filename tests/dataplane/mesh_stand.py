"""Engine and telemetry of a proxy of "web" that calls "api", without sockets."""

from collections.abc import Sequence
from random import Random

from raftreg.core.config.chain import compile_chain
from raftreg.core.config.entry_table import ConfigTable
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.telemetry.telemetry import Telemetry
from raftreg.mesh.call_machine import CallMachine
from raftreg.mesh.proxy_config import Endpoint, InboundBody, ProxyConfig, UpstreamBody
from raftreg.mesh.steps import Done, Send, Wait
from raftreg.mesh.types import Call, Failure, Outcome
from raftreg.runtime.clock import ManualClock

GET = Call(method="GET", path="/x", source="web")
OK = Outcome(status=200, duration_s=0.01)
BAD = Outcome(status=503, duration_s=0.01)
RESET = Outcome(failure=Failure.RESET, duration_s=0.01)


def config(*upstreams: str, revision: str = "r1") -> ProxyConfig:
    """Create the configuration of the sidecar of "web", with two instances of each upstream."""
    chains = {
        name: compile_chain(ConfigTable([]), name, datacenter="dc1", trust_domain="t.consul")
        for name in upstreams
    }
    return ProxyConfig(
        revision=revision,
        service="web",
        datacenter="dc1",
        upstreams={name: UpstreamBody(chain=chain) for name, chain in chains.items()},
        endpoints={
            target: tuple(Endpoint(key=f"n{n}/{name}", address="127.0.0.1", port=n) for n in (1, 2))
            for name, chain in chains.items()
            for target in chain["Targets"]
        },
        inbound=InboundBody(
            service="web",
            protocol="http",
            address="127.0.0.1",
            port=20000,
            local_address="127.0.0.1",
            local_port=8080,
        ),
    )


class Stand:
    """Engine whose calls get the outcomes that a test chooses."""

    def __init__(self, *upstreams: str) -> None:
        self.clock = ManualClock()
        self.telemetry = Telemetry()
        self.engine = MeshEngine(
            self.clock, Random(3), self.telemetry.outbound.tell, self.telemetry.inbound.tell
        )
        self.telemetry.watch(self.engine)
        self.engine.apply(config(*(upstreams or ("api",))))

    def call(self, *outcomes: Outcome, upstream: str = "api", call: Call = GET) -> None:
        """Make an outbound call; each attempt has the next outcome."""
        self._drive(self.engine.outbound.begin(upstream, call, self.engine.now_s()), outcomes)

    def serve(self, outcome: Outcome, source: str = "") -> None:
        """Make an inbound call."""
        call = Call(method="GET", path="/x", source=source)
        self._drive(self.engine.inbound.begin("web", call, self.engine.now_s()), (outcome,))

    def _drive(self, machine: CallMachine, outcomes: Sequence[Outcome]) -> None:
        left = list(outcomes)
        while True:
            match machine.step:
                case Send():
                    outcome = left.pop(0)
                    self.clock.advance(outcome.duration_s)
                    machine.finished(outcome, self.engine.now_s())
                case Wait(until_s=until_s):
                    self.clock.advance(max(until_s - self.engine.now_s(), 0.0))
                    machine.resume(self.engine.now_s())
                case Done():
                    machine.close(self.engine.now_s())
                    return
                case _:
                    return
