"""A simulated cluster for tests that choose their own faults."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from tests.sim.whole.client import SimClient
from tests.sim.whole.seams import installed
from tests.sim.whole.world import WholeWorld


class DirectedWorld(WholeWorld):
    """A cluster whose methods advance the time until they have their result."""

    def request(self, host, method, path, body=b"", headers=None, **params):
        """Send a request for a path below /v1/; return the response. A dict is sent as JSON."""
        client = SimClient(self.addresses(), lambda: self.timeline.now, lambda *_: None)
        data = json.dumps(body).encode() if isinstance(body, dict) else body
        options = {"params": params, "headers": headers, "body": data, "timeout_s": 25}
        responses = self.spawn(lambda: client.request(host.name, method, f"/v1/{path}", **options))
        self.run_while(lambda: not responses, f"{method} {path} at {host.name}")
        return responses[0]

    def json(self, *request, **params):
        """Send a request that must succeed; return the JSON of its response."""
        response = self.request(*request, **params)
        assert response.status == 200, response
        return json.loads(response.body)

    def followers(self):
        """Return all servers except the leader."""
        return [server for server in self.servers.values() if server is not self.leader()]

    def settle(self):
        """Start all stopped processes, and give them time to catch up."""
        self.start()
        self.run_while(lambda: self.leader() is None, "an election")
        self.run(3)


@pytest.fixture(params=range(2), ids="seed-{}".format)
def world(request):
    """Three servers and two agents. A killed process stays down until `settle`."""
    world = DirectedWorld(request.param, agents=2)
    world.restart_mean_s = None
    with installed(world), closing(world):
        world.settle()
        yield world
