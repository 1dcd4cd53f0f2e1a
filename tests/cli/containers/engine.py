"""Containers as Docker describes them, and a stand-in for its API on a Unix socket."""

import asyncio
import json
import time
from datetime import UTC, datetime

from aiohttp import web

from raftreg.listening import AppRunner


def described(name="web-1", *, ports=None, image="shop/nginx:1", config=None, **more):
    """Return a running container. Arguments that begin with SERVICE_ are its labels.

    `ports` maps a port such as "80/tcp" to the addresses and ports at which it is published.
    """
    labels = {key: more.pop(key) for key in list(more) if key.startswith("SERVICE_")}
    ports = {"80/tcp": [("0.0.0.0", 8080)]} if ports is None else ports
    bindings = {
        key: [{"HostIp": ip, "HostPort": str(port)} for ip, port in pairs] or None
        for key, pairs in ports.items()
    }
    back = {"IPAddress": "172.18.0.2", "Gateway": "172.18.0.1"}
    return {
        "Id": f"id-of-{name}",
        "Name": f"/{name}",
        "State": {"Status": "running", "StartedAt": datetime.now(UTC).isoformat()},
        "Config": {"Image": image, "Labels": labels, "Env": None, **(config or {})},
        "HostConfig": {"NetworkMode": "default"},
        "NetworkSettings": {"Ports": bindings, "Networks": {"back": back}},
    } | more


class StandIn:
    """An engine.

    Attributes:
        containers: By name.
        driver: That of the network "back".
        broken: Paths and names of containers that get status 500; "json" for the list.
        events_open: While it is clear, a request for events gets no response.
        requests: Paths of all requests.
    """

    def __init__(self, path):
        self.host = f"unix://{path}"
        self.info = {"DockerRootDir": str(path)}
        self.containers = {}
        self.driver = "bridge"
        self.broken = set()
        self.events_open = asyncio.Event()
        self.events_open.set()
        self.requests = []
        self._path = path
        self._streams = []

    async def start(self):
        """Listen."""
        app = web.Application()
        app.router.add_get("/{path:.*}", self._handle)
        self._runner = AppRunner(app, handler_cancellation=True)
        await self._runner.setup()
        await web.UnixSite(self._runner, str(self._path)).start()

    async def stop(self):
        """End the streams of events, and stop listening."""
        for stream in self._streams:
            stream.put_nowait(b"")
        await self._runner.cleanup()

    def run(self, container):
        """Start a container."""
        name = container["Name"][1:]
        self.containers[name] = container
        self.send("start", name)

    def change(self, name, action, **state):
        """Change the state of a container, and send an event unless `action` is empty."""
        self.containers[name]["State"] |= state
        if action:
            self.send(action, name)

    def send(self, action, name, **attributes):
        """Send an event."""
        actor = {"ID": f"id-of-{name}", "Attributes": attributes}
        event = {"Action": action, "Actor": actor, "timeNano": time.time_ns()}
        for stream in self._streams:
            stream.put_nowait(json.dumps(event).encode() + b"\n")

    async def _handle(self, request):
        self.requests.append(request.path)
        name = request.path.split("/containers/")[-1].removeprefix("id-of-").split("/")[0]
        if self.broken & {name, request.path}:
            return web.json_response({"message": "broken"}, status=500)
        if request.path == "/info":
            return web.json_response(self.info)
        if request.path == "/networks/back":
            return web.json_response({"Driver": self.driver})
        if request.path == "/events":
            return await self._events(request)
        if name == "json":
            states = json.loads(request.query["filters"])["status"]
            live = [each for each in self.containers.values() if each["State"]["Status"] in states]
            return web.json_response([{"Id": each["Id"]} for each in live])
        return web.json_response(
            self.containers.get(name), status=200 if name in self.containers else 404
        )

    async def _events(self, request):
        await self.events_open.wait()
        self._streams.append(stream := asyncio.Queue())
        response = web.StreamResponse()
        await response.prepare(request)
        while line := await stream.get():
            await response.write(line)
        return response
