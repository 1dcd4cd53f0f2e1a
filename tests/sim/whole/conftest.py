"""A simulated cluster for tests that choose their own faults."""

import json
from contextlib import ExitStack, closing

import pytest

from tests.sim.whole.client import SimClient
from tests.sim.whole.seams import installed
from tests.sim.whole.world import WholeWorld


class DirectedWorld(WholeWorld):
    """A cluster whose methods advance the time until they have their result."""

    def send(self, host, method, path, body=b"", headers=None, timeout_s=25, **params):
        """Start a request for a path below /v1/; return a list that receives the response.

        A dict is sent as JSON.
        """
        client = SimClient(
            self.addresses(), lambda: self.timeline.now, lambda *_: None, self.operator
        )
        data = json.dumps(body).encode() if isinstance(body, dict) else body
        options = {"params": params, "headers": headers, "body": data, "timeout_s": timeout_s}
        return self.spawn(lambda: client.request(host.name, method, f"/v1/{path}", **options))

    def request(self, host, method, path, *request, **params):
        """Send a request as `send` does, and return its response."""
        responses = self.send(host, method, path, *request, **params)
        self.run_while(lambda: not responses, f"{method} {path} at {host.name}", 600)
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
def make_world(request):
    """Give a function that starts one world; it takes the options of `WholeWorld`."""
    with ExitStack() as stack:

        def make(server_settings=(), **options):
            world = DirectedWorld(request.param, **options)
            world.restart_mean_s = None
            for server in world.servers.values():
                server.settings.update(server_settings)
            stack.enter_context(installed(world))
            stack.enter_context(closing(world))
            world.settle()
            return world

        yield make


@pytest.fixture
def world(make_world):
    """Three servers and two agents. A killed process stays down until `settle`."""
    return make_world(agents=2)
