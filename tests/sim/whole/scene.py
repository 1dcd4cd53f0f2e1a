"""What the clients and checks of a run with lasting faults share."""

import json
import math
from random import Random

from jepsen_like.client import NoResponse, NotSent, Response
from tests.sim.whole.client import SimClient
from tests.sim.whole.process import Process, ServerProcess
from tests.sim.whole.world import WholeWorld

NO_RESPONSE = Response(0, {}, b"")


class Scene:
    """The world, and what may be demanded of it now.

    Attributes:
        hosts: The servers and agents that have clients.
        impaired: Hosts that need not serve. What they say must be true all the same.
        backup: A backup from the start of the run.
        slack_s: Time that slow disks or lines add to each bound.
        judged_since: From then on, at most one known fault is in force; infinite in a storm.
        steady_since: From then on, the cluster has adapted to that fault; infinite before.
    """

    def __init__(self, world: WholeWorld) -> None:
        self.world = world
        self.rng = Random(f"{world.seed}/scene")
        self.hosts = [*list(world.servers.values())[: world.size], *list(world.agents.values())[:3]]
        self.impaired: set[str] = set()
        self.slack_s = 0.0
        self.backup = b""
        self.judged_since = self.steady_since = math.inf
        told = world.witness.leases.answered
        self._client = SimClient(world.addresses(), lambda: self.now, told, world.operator)

    @property
    def now(self) -> float:
        """Simulated time."""
        return self.world.timeline.now

    def working(self) -> list[Process]:
        """Return the hosts that must serve clients."""
        return [host for host in self.hosts if host.name not in self.impaired]

    def source_of(self, host: Process) -> ServerProcess | None:
        """Return the server that feeds the view of a host; None unless it is an agent with one."""
        if host.name not in self.world.agents or not host.running:
            return None
        feeds, servers = host.app.view.address, self.world.servers.values()
        return next((it for it in servers if f"{it.machine.address}:" in feeds), None)

    async def call(
        self,
        method: str,
        path: str,
        body: object = b"",
        at: Process | None = None,
        timeout_s: float = 15,
    ) -> Response:
        """Send a request for a path below /v1/, by default to any working host."""
        name = (at or self.rng.choice(self.working())).name
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        try:
            return await self._client.request(
                name, method, f"/v1/{path}", body=data, timeout_s=timeout_s
            )
        except NotSent, NoResponse:
            return NO_RESPONSE

    def request(
        self, method: str, path: str, body: object = b"", at: Process | None = None
    ) -> Response:
        """Send a request, and advance the time until its response."""
        done = self.world.spawn(lambda: self.call(method, path, body, at))
        self.world.run_while(lambda: not done, f"{method} {path}")
        return done[0]

    def demand(
        self, method: str, path: str, body: object = b"", at: Process | None = None
    ) -> bytes:
        """Send a request that must succeed, and return the body of its response."""
        at = at or self.rng.choice(self.working())
        response = self.request(method, path, body, at)
        if response.status != 200:
            self.world.timeline.violate(
                f"{method} {path} at {at.name} gives {response.status} {response.body!r}"
            )
        return response.body
