"""A program of the service `web`. It prints what the registry and the mesh allow it to do."""

import os
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import requests

from raftreg.client.sync import RegistryClient
from raftreg.dataplane.client.sync import MeshClient
from raftreg.errors import RaftregError
from raftreg.runtime.clock import pause
from raftreg.service.requests import MeshAdapter


def outcome(action):
    try:
        result = action()
    except RaftregError as error:
        return type(error).__name__
    except requests.ConnectionError as error:
        return type(error.__cause__).__name__
    return getattr(result, "status", None) or getattr(result, "status_code", "ok")


def outcomes():
    def enter(manager):
        with manager:
            pass

    with RegistryClient() as registry, MeshClient("web") as mesh, requests.Session() as session:
        session.mount("http://", MeshAdapter("web"))
        actions = {
            "own key": lambda: registry.kv.put("app/web/a", "1"),
            "foreign key": lambda: registry.kv.get("app/db/a"),
            "own lock": lambda: enter(registry.lock("app/web/leader")),
            "foreign lock": lambda: enter(registry.lock("app/db/leader")),
            "own service": lambda: enter(registry.registered({"Name": "web"})),
            "foreign service": lambda: enter(registry.registered({"Name": "db"})),
            "look-up": lambda: registry.health.service("open-plain")[0].address,
            "tokens": registry.acl.tokens,
            "transport": lambda: session.get("http://denied-plain/"),
        }
        for name in SERVICES:
            actions[name] = lambda name=name: mesh.get(f"http://{name}/")
        return {name: outcome(action) for name, action in actions.items()}


#: An intention allows `open`, one denies `denied`, and none names `unnamed`.
SERVICES = [f"{a}-{b}" for a in ("open", "denied", "unnamed") for b in ("plain", "meshed")]


class Handler(BaseHTTPRequestHandler):
    """An instance of another service."""

    def do_GET(self):
        """Respond without a body."""
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


@contextmanager
def other_services(admin):
    """Run an instance of each of `SERVICES`, the meshed ones behind a sidecar."""
    with ExitStack() as held:
        for name in SERVICES:
            server = held.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            held.callback(server.shutdown)
            admin.agent.register_service({"Name": name, "Port": server.server_port})
            if name.endswith("meshed"):
                token = admin.acl.create_token({"ServiceIdentities": [{"ServiceName": name}]})
                command = [sys.executable, "-m", "raftreg_cli.main", "proxy", "--service", name]
                environment = os.environ | {"RAFTREG_HTTP_TOKEN": token["SecretID"]}
                held.callback(held.enter_context(subprocess.Popen(command, env=environment)).kill)
        for name in SERVICES:
            wanted = f"{name}-sidecar-proxy" if name.endswith("meshed") else name
            while not admin.health.service(wanted, passing=True):
                pause(0.05)
        yield


def outcomes_of_a_child():
    return msgspec.json.decode(subprocess.check_output([sys.executable, __file__]))


if __name__ == "__main__":
    sys.stdout.buffer.write(msgspec.json.encode(outcomes()))
