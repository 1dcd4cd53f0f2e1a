"""A server and an agent with rows of several owners, and a narrow token.

Each row has a mark in one of its fields, so that a response shows which rows it has read.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from unittest.mock import patch
from uuid import NAMESPACE_OID, uuid5

import aiohttp
import msgspec

from raftreg.config import AccessSettings, ExternalCheckSettings
from raftreg.config.acl import AclTokens
from raftreg.core.commands import CoordinateUpdate, IntentionSet, SessionCreate
from raftreg.core.config.entries.chaos import Experiment, Fault, FaultKind
from raftreg.core.mesh.connect_ca import ROOT_TTL_S, AuthoritySet
from raftreg.http.reply import AGENT_HEADER
from raftreg.model import Coordinate, NodeCoordinate, Session
from raftreg.runtime.clock import SystemClock
from raftreg.server.chaos.leader import write_experiment
from raftreg.server.mesh.certificates import new_root
from raftreg_agent.app import AgentApp
from raftreg_agent.local import LocalAgent
from tests.agent.registry import Registry, agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import MANAGEMENT, token, turn_on
from tests.support.waiting import eventually

SERVICES = ("web", "api", "db")
#: The nodes of the server and the agent, and nodes without an agent.
HOSTS, NODES = ("s1", "n1"), ("n2", "n3")
#: Node, id and service. An id may be the name of its service, that of another one, or neither.
INSTANCES = (
    *((host, name, name) for host in HOSTS for name in ("web", "db")),
    *((host, "i1", "api") for host in HOSTS),
    ("n2", "web", "web"),
    ("n2", "i1", "db"),
    ("n2", "db", "api"),
    ("n3", "db", "db"),
)
#: No lease ends during a test, and no agent compares its rows with the catalog.
LEASES = {"lease_ttl_s": 3000.0, "renew_s": 900.0}
READ, WRITE = 1, 2


def uuid_of(*words: str) -> str:
    """Return the id of a row."""
    return str(uuid5(NAMESPACE_OID, " ".join(words)))


@dataclass(frozen=True)
class Rules:
    """The rules of a token, and their meaning without any code of the product.

    Attributes:
        levels: By resource and name. The name "*" stands for all names without a rule.
    """

    levels: dict[tuple[str, str], int]

    @classmethod
    def random(cls, rng: Random) -> Rules:
        """Return rules for a few names."""
        levels = {}
        names = dict.fromkeys(("service", "key", "query", "event"), SERVICES)
        names |= dict.fromkeys(("node", "session"), HOSTS + NODES)
        for resource, known in names.items():
            if rng.random() < 0.85:
                levels |= {(resource, name): rng.choice((0, READ, WRITE)) for name in known}
                levels[resource, "*"] = rng.choice((0, 0, READ))
        for name in SERVICES:
            if levels.get(("service", name)):
                levels["intention", name] = rng.choice((READ, WRITE))
                levels["service", f"{name}-sidecar-proxy"] = rng.choice((0, WRITE, WRITE))
        levels["intention", "*"] = levels.get(("service", "*"), 0)
        levels["agent", "*"] = rng.choice((0, READ))
        return cls(levels)

    def level(self, resource: str, name: str) -> int:
        """Return the level for a name. Keys belong to their first folder."""
        name = name.partition("/")[0] if resource == "key" else name.lower()
        if resource == "intention" and self.levels.get(("service", name)) == 0:
            return 0
        return self.levels.get((resource, name), self.levels.get((resource, "*"), 0))

    def reads(self, resource: str, name: str) -> bool:
        """Return whether the token may read an object."""
        return self.level(resource, name) >= READ

    def writes(self, resource: str, name: str) -> bool:
        """Return whether the token may write an object."""
        return self.level(resource, name) == WRITE

    def writes_any(self, *resources: str) -> bool:
        """Return whether the token may write some object of these kinds."""
        return any(kind in resources and level == WRITE for (kind, _), level in self.levels.items())

    def text(self) -> str:
        """Return the rules as HCL."""
        words, lines = ("deny", "read", "write"), []
        for (resource, name), level in self.levels.items():
            more = ""
            if resource == "service" and self.writes("intention", name):
                more = 'intentions = "write"'
            block = f'key_prefix "{name}/"' if resource == "key" else f'{resource} "{name}"'
            if resource != "intention":
                block = f'{resource}_prefix ""' if name == "*" else block
                lines.append(f'{block} {{ policy = "{words[level]}" {more} }}')
        return "\n".join(lines)


class Request(NamedTuple):
    """A request.

    Attributes:
        route: Method and path pattern.
        to_agent: It is sent to the agent, not to the server.
        node: The node that it names in the header of agents.
    """

    route: str
    path: str
    body: Any = None
    to_agent: bool = False
    node: str = ""

    @property
    def text(self) -> str:
        """Everything that the request names."""
        return f"{self.path} {self.node} {msgspec.json.encode(self.body).decode()}"


class Response(NamedTuple):
    """A response. The body of a stream is empty."""

    status: int
    text: str


@dataclass
class World:
    """A running server with an agent.

    Attributes:
        secret: The narrow token; "" for anonymous requests.
        hidden: Marks of the rows that the token may not read.
        on_hidden_nodes: Marks of instances of readable services on nodes that it may not read.
        taken: Names and ids of these rows, by which a write can meet them.
    """

    registry: Registry
    agent: AgentApp
    http: aiohttp.ClientSession
    secret: str = ""
    hidden: set[str] = field(default_factory=set)
    on_hidden_nodes: set[str] = field(default_factory=set)
    taken: set[str] = field(default_factory=set)

    async def send(self, request: Request, secret: str | None = None) -> Response:
        """Send a request, and wait until the processes have seen all of its effects."""
        method, before = request.route.split()[0], self.registry.machine.state.index
        address = self.agent.http_address if request.to_agent else self.registry.address
        path = request.path.replace("OWN-SERVER", self.registry.address)
        headers = {"X-Consul-Token": self.secret if secret is None else secret}
        headers |= {AGENT_HEADER: request.node} if request.node else {}
        url = f"http://{address}{path}"
        async with self.http.request(method, url, json=request.body, headers=headers) as answer:
            is_stream = answer.status == 200 and path.endswith(("/stream", "/monitor", "/view"))
            text = "" if is_stream else await answer.text(errors="replace")
        is_local = method == "PUT" and path.startswith("/v1/agent/") and answer.status == 200
        if secret is None and (is_local or self.registry.machine.state.index != before):
            await self.settle()
        return Response(answer.status, text)

    async def settle(self) -> None:
        """Wait until the agent's view, the alias checks and the catalog agree."""
        while True:
            index = self.registry.machine.state.index
            await self.agent.access.authorizer._confirming.join()
            for local in (self.registry.local, self.agent.local):
                await _sync(local)
            if self.registry.machine.state.index == index:
                return

    def routes(self) -> dict[str, Any]:
        """Return the handlers of the server and the agent, by method and path pattern."""
        agent = self.agent.application
        return {
            f"{route.method} {route.resource.canonical}": route.handler
            for app in (agent, self.registry.server.application())
            for route in app.router.routes()
            # "*" refuses other methods, or hands the routes of the server to it.
            if route.resource is not None and route.method not in ("HEAD", "*")
        }


async def _sync(local: LocalAgent) -> None:
    """Send all changes of an agent now, also outputs, which would wait for a second."""
    local.host.aliases.update()
    local.registrar.kick()
    await eventually(lambda: local.registrar.quiet and not local.ledger._outputs)


@asynccontextmanager
async def world(rules: Rules, *, with_hidden: bool = True) -> AsyncIterator[World]:
    """Run a server and an agent, with or without the rows that the rules hide."""
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    async with AsyncExitStack() as stack:
        stack.enter_context(patch("raftreg.server.history.recorder.QUERY_S", 60))
        history = Path(stack.enter_context(TemporaryDirectory()), "history")
        found = await stack.enter_async_context(
            registry(history, external_checks=ExternalCheckSettings(enabled=True), **LEASES)
        )
        await turn_on(found)
        # All worlds need one trust domain. A server would draw it from its source of jitter.
        root = new_root(uuid_of("mesh"), now_s=SystemClock().wall(), ttl_s=ROOT_TTL_S)
        await found.server.write(AuthoritySet(previous="", cluster_id=uuid_of("mesh"), root=root))
        secret = await token(found, rules.text()) if rules.levels else ""
        async with (
            running(agent_of(found, acl=acl, **LEASES)) as agent,
            aiohttp.ClientSession() as http,
        ):
            await agent.view.ready.wait()
            made = World(found, agent, http, secret)
            await _Rows(made, rules, with_hidden).fill()
            await made.settle()
            yield made


class _Rows:
    """Writes the rows of a world."""

    def __init__(self, made: World, rules: Rules, with_hidden: bool) -> None:
        self._world = made
        self._rules = rules
        self._with_hidden = with_hidden
        self._write = made.registry.server.write

    def _mark(self, *words: str, shown: bool, taken: tuple[str, ...] = ()) -> str:
        """Return the mark of a row; "" if the world lacks the row."""
        mark = "mark-" + "-".join(words) + "-"
        if not shown:
            self._world.hidden.add(mark)
            self._world.taken.update(taken)
        return mark if shown or self._with_hidden else ""

    async def _put(self, path: str, body: Any = None, node: str = "") -> None:
        request = Request("PUT", f"/v1/{path}", body, to_agent=node == "n1")
        response = await self._world.send(request, MANAGEMENT)
        assert response.status == 200, (path, response)

    async def fill(self) -> None:
        """Write all rows."""
        await self._world.send(Request("PUT", "/v1/acl/bootstrap"), MANAGEMENT)
        await self._put("config", {"Kind": "proxy-defaults", "Config": {"protocol": "http"}})
        for node in NODES:
            await self._node(node)
        await asyncio.gather(*map(self._host_check, HOSTS))
        for instance in INSTANCES:
            await self._instance(*instance)
        for number, name in enumerate(SERVICES, start=1):
            await self._objects_named(name)
            await self._mesh_of(name, str(number))

    async def _node(self, node: str) -> None:
        """Write a node with a check and a session. A hidden node stays if readable rows need it."""
        reads = self._rules.reads
        mark = self._mark("node", node, shown=reads("node", node), taken=(node, uuid_of(node)))
        carries = any(reads("service", name) for on, _, name in INSTANCES if on == node)
        if not (mark or carries or reads("session", node)):
            return
        meta = {"external-node": "true", "mark": mark}
        body = {"Node": node, "ID": uuid_of(node), "Address": "127.0.0.1", "NodeMeta": meta}
        if mark:
            body["Check"] = _catalog_check("disk", "", mark)
        await self._put("catalog/register", body)
        if mark:
            place = Coordinate(vec=(0.0,) * 8, error=1.0, adjustment=0.0, height=1e-5)
            await self._write(CoordinateUpdate(rows=(NodeCoordinate(node=node, coordinate=place),)))
        session_id = uuid_of("session", node)
        if mark := self._mark("session", node, shown=reads("session", node), taken=(session_id,)):
            session = Session(id=session_id, node=node, name=mark, node_checks=())
            await self._write(SessionCreate(session=session))

    async def _host_check(self, host: str) -> None:
        if mark := self._mark("node", host, shown=self._rules.reads("node", host), taken=("disk",)):
            check = {"Name": "disk", "TTL": "1h", "Status": "passing", "Notes": mark}
            await self._put("agent/check/register", check, host)

    async def _instance(self, node: str, service_id: str, name: str) -> None:
        check_id, shown = f"c-{service_id}", self._rules.reads("service", name)
        mark = self._mark("instance", node, service_id, shown=shown, taken=(service_id, check_id))
        if not mark:
            return
        if not self._rules.reads("node", node):
            self._world.on_hidden_nodes.add(mark)
        row = {"ID": service_id, "Port": 80, "Tags": [mark], "Connect": {"Native": True}}
        if node in HOSTS:
            check = {"CheckID": check_id, "TTL": "1h", "Status": "passing"}
            await self._put("agent/service/register", row | {"Name": name, "Check": check}, node)
        else:
            check = _catalog_check(check_id, service_id, mark)
            body = {"Node": node, "SkipNodeUpdate": True, "Check": check}
            await self._put("catalog/register", body | {"Service": row | {"Service": name}})

    async def _objects_named(self, name: str) -> None:
        reads, query_id = self._rules.reads, uuid_of("query", name)
        if mark := self._mark("key", name, shown=reads("key", name)):
            await self._put(f"kv/{name}/a")
            await self._put(f"kv/{name}/{mark}")
        if mark := self._mark("query", name, shown=reads("query", name), taken=(query_id,)):
            service = {"Service": name, "IgnoreCheckIDs": [mark]}
            await self._put(f"query/{query_id}?cas=0", {"Name": name, "Service": service})
        if mark := self._mark("event", name, shown=reads("event", name)):
            await self._put(f"event/fire/{name}?node=.*|{mark}")

    async def _mesh_of(self, name: str, number: str) -> None:
        reads, source = self._rules.reads, SERVICES[SERVICES.index(name) - 1]
        if mark := self._mark("entry", name, shown=reads("service", name)):
            entry = {"Name": name, "Meta": {"mark": mark}}
            await self._put("config", entry | {"Kind": "service-defaults"})
            await self._put("config", entry | {"Kind": "service-resolver"})
            await self._put(f"mesh/rollouts/{name}", {"New": "v2", "Filter": "Service.Port == 81"})
            if verb := {"api": "pause", "db": "undo"}.get(name):
                await self._put(f"mesh/rollouts/{name}/{verb}")
            fault = Fault(kind=FaultKind.MAINTENANCE)
            experiment = Experiment(service=name, node="", instance=mark, fault=fault, for_s=60.0)
            await self._write(write_experiment(number, experiment, 0))
        shown, own_id = reads("intention", name) or reads("intention", source), uuid_of("to", name)
        if mark := self._mark("intention", name, shown=shown, taken=(own_id,)):
            await self._write(
                IntentionSet(
                    source=source, destination=name, id=own_id, action="deny", description=mark
                )
            )


def _catalog_check(check_id: str, service_id: str, mark: str) -> dict[str, Any]:
    row = {"CheckID": check_id, "ServiceID": service_id, "Status": "passing", "Notes": mark}
    return row | {"Definition": {"TTL": "1h"}}
