"""A closed connection is freed at once, without the garbage collector (ADR 54).

Three servers, an agent, three sidecars and an edge run in this process, on uvloop as in production.
"""

import asyncio
import contextlib
import gc
import itertools
import json
import logging
import ssl
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from random import Random

import aiohttp
import dns.message
import pytest
import structlog
from msgspec.structs import replace

from raftreg.client import RegistryClient, TlsOptions
from raftreg.client.transport.aiohttp_connector import tcp_connector
from raftreg.config import AgentSettings, HttpLimits, ServerSettings
from raftreg.config.acl import AccessSettings, AclTokens
from raftreg.config.dns import DnsSettings
from raftreg.dataplane.client import MeshClient
from raftreg.dataplane.client.local import local_config
from raftreg.dataplane.edge.app import Edge
from raftreg.dataplane.edge.settings import EdgeSettings
from raftreg.dataplane.sidecar.app import Sidecar
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import RaftregError
from raftreg.http import link
from raftreg.http.fastpath import https
from raftreg.mesh.outside import Outside
from raftreg.raft.storage import real_disk
from raftreg.runtime.clock import SystemClock
from raftreg_agent.process.main import run_agent
from raftreg_cli.kubernetes.api import Kubernetes
from raftreg_cli.kubernetes.objects import Object
from raftreg_cli.processes.run_server import run_server
from tests.ageing import garbage, peers
from tests.ageing.peers import ENDS, HALF, HOST, OK, SILENCE_S, SWITCHED, UPGRADE
from tests.ageing.virtual_uvloop import VirtualUvloop
from tests.dataplane.client import rigs
from tests.http.tls_rig import Authority
from tests.support.ports import free_port
from tests.support.waiting import until

TOKEN = "5e0c7a52-6f0b-4c55-9d0e-0123456789ab"
#: Single cycles that pass among the thousands of connections. For example, uvloop keeps its
#: protocol if a dial is cancelled just after `connection_made`.
RACES_MAX = 2
EVENTS = "Accept: text/event-stream\r\n"


def request(line: str, fields: str = "", body: object = None) -> bytes:
    text = "" if body is None else json.dumps(body)
    fields += f"Content-Length: {len(text)}\r\n" if text else ""
    return (
        f"{line} HTTP/1.1\r\nHost: {HOST}\r\nX-Consul-Token: {TOKEN}\r\n{fields}\r\n{text}".encode()
    )


#: Requests, and how a response begins at one process at least.
REQUESTS = {
    b"": b"",
    b"GET /v1/k": b"",
    request("GET /v1/kv/k"): b"200",
    request("PUT /v1/kv/other", body=1): b"200",
    request("PUT /v1/txn", body="unfinished")[:-3]: b"",
    request("PUT /v1/txn", body="invalid"): b"400",
    request("GET /v1/kv/k").replace(b"5e0c", b"0000"): b"403",
    request("GET /nothing"): b"404",
    request("DELETE /v1/catalog/nodes"): b"405",
    request("GET /v1/kv/k?index=INDEX&wait=1s"): b"",
    request("GET /v1/health/service/api?cached&index=INDEX"): b"",
    request("GET /v1/session/list?index=INDEX"): b"",
    request("GET /v1/kv/?recurse", EVENTS): b"200",
    request("GET /v1/health/service/api", EVENTS): b"200",
    request("GET /v1/internal/view?node=a"): b"200",
    request("GET /v1/agent/monitor"): b"",
    request("GET /v1/snapshot"): b"200",
    request("POST /v3/discovery:clusters", body={"node": {"cluster": "web"}}): b"200",
}


class Site:
    """The processes. `faulty` has the ports of servers that fail in each way, by their scheme."""

    def __init__(self, folder: Path, stack: contextlib.AsyncExitStack) -> None:
        self._folder, self.stack = folder, stack
        self.authority = Authority(folder)
        self.authority.issue("server", HOST, "server.dc1.consul", "server.dc1.raftreg")
        self.tls = self.authority.client()
        self.faulty = {"http": [free_port()], "https": [free_port()]}  # these refuse

    async def start(self) -> None:
        """Start the servers and the agent, and wait for a leader."""
        await self._start_faulty()
        tls, ports = self.authority.settings(), [free_port() for _ in range(3)]
        self.servers = [
            ServerSettings(
                **self._settings(f"s{port}", initial_management=TOKEN),
                **{name: getattr(tls, name) for name in ("ca_file", "cert_file", "key_file")},
                tls=tls,
                raft_port=port,
                bootstrap_expect=3,
                join=tuple(f"{HOST}:{each}" for each in ports),
            )
            for port in ports
        ]
        self.agent = AgentSettings(
            **self._settings("a"),
            tls=self.authority.settings(outgoing=True),
            join=tuple(f"{HOST}:{each.https_port}" for each in self.servers),
        )
        for each in self.servers:
            self.run(run_server(each))
        self.run(run_agent(self.agent))
        await self.ask("PUT /v1/kv/k", 1)

    async def _start_faulty(self) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*map(self.authority.path, ("server.pem", "server.key")))
        for answer, end, tls in itertools.product((b"", HALF, OK), ENDS, (None, context)):
            self.faulty["https" if tls else "http"].append(port := free_port())
            self.stack.callback((await peers.listen(port, answer, end, tls)).close)
        self.faulty["https"] += self.faulty["http"][1 : 1 + len(ENDS)]  # handshakes fail

    def _settings(self, node: str, **tokens: str) -> dict[str, object]:
        recursors = tuple(f"{HOST}:{port}" for port in self.faulty["http"][: 1 + len(ENDS)])
        return {
            "node": node,
            "bind": HOST,
            "data_dir": str(self._folder / node),
            **{f"{name}_port": free_port() for name in ("http", "https", "dns", "metrics")},
            "http": HttpLimits(keepalive_s=2),
            "dns": DnsSettings(recursors=recursors, recursor_timeout_s=0.5, tcp_idle_s=1),
            "acl": AccessSettings(
                enabled=True, enforce=True, tokens=AclTokens(agent=TOKEN, **tokens)
            ),
        }

    def run(self, process: Awaitable[None], stop: Callable[[], None] | None = None) -> None:
        """Run a process until the site ends. Without `stop`, it is cancelled."""
        task = asyncio.get_running_loop().create_task(process)

        @self.stack.push_async_callback
        async def end() -> None:
            (stop or task.cancel)()
            with contextlib.suppress(asyncio.CancelledError):
                await task

    async def ask(self, line: str, body: object = None, port: int = 0) -> bytes:
        """Repeat a request, by default at the agent, until it succeeds."""

        async def succeeds() -> bytes:
            sent = [request(line, body=body), b""]
            answer = await peers.talk(port or self.agent.http_port, sent, "close", None)
            return answer if answer.startswith(b"HTTP/1.1 200") else b""

        return await until(line, succeeds)

    def urls(self) -> list[str]:
        """Return the URLs of the faulty servers."""
        return [
            f"{scheme}://{HOST}:{port}" for scheme, ports in self.faulty.items() for port in ports
        ]


async def each_end(port: int, *messages: bytes, tls: ssl.SSLContext | None = None) -> bytes:
    """Send the messages on a connection for each kind of end; return all responses."""
    return await together(peers.talk(port, list(messages), end, tls) for end in ENDS)


async def together(talks: Iterable[Awaitable[bytes]]) -> bytes:
    return b"".join(await asyncio.gather(*talks))


async def attempt(call: Awaitable[object], limit_s: float) -> bytes:
    with contextlib.suppress(RaftregError, TimeoutError):
        async with asyncio.timeout(limit_s):
            await call
            return b"done"
    return b""


async def http_and_links(site: Site) -> None:
    index = (await site.ask("GET /v1/kv/k")).partition(b"X-Consul-Index: ")[2].split()[0]
    requests = [each.replace(b"INDEX", index) for each in REQUESTS]
    named = await site.ask("GET /v1/status/leader")
    follower, _, leader = sorted(site.servers, key=lambda each: b":%d" % each.raft_port in named)
    listeners = [
        (leader.https_port, site.tls),
        (follower.http_port, None),
        (site.agent.http_port, None),
    ]
    frames = b"".join(
        link.HEAD.pack(link.OPEN, n, 0) + link.HEAD.pack(link.DATA, n, len(each)) + each
        for n, each in enumerate(requests)
    )
    scripts = [*([each] for each in requests), [link.upgrade_request(HOST), frames]]
    answers = await asyncio.gather(
        *(together(each_end(port, *each, tls=tls) for port, tls in listeners) for each in scripts)
    )
    for script, status, answer in zip(scripts, [*REQUESTS.values(), b"101"], answers, strict=True):
        assert not status or b"HTTP/1.1 " + status in answer, script


async def failed_handshakes(site: Site) -> None:
    server = site.servers[0]
    await together(
        each_end(port, message, tls=tls)
        for port in (server.https_port, server.raft_port, server.metrics_port)
        for message in (b"\x16", request("GET /metrics"))
        for tls in (None, site.tls, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    )


async def dns_and_recursors(site: Site) -> None:
    queries = [dns.message.make_query(name, "A").to_wire() for name in ("a.node.consul", "a.test")]
    udp, _ = await asyncio.get_running_loop().create_datagram_endpoint(
        asyncio.DatagramProtocol, remote_addr=(HOST, site.agent.dns_port)
    )
    with contextlib.closing(udp):
        udp.sendto(queries[1])
        assert await together(
            each_end(each.dns_port, len(query).to_bytes(2) + query)
            for each in (site.servers[0], site.agent)
            for query in queries
        )


async def probes(site: Site) -> None:
    checks = [{"HTTP": url} for url in site.urls()]
    for port in site.faulty["http"][:6] + site.faulty["https"][1:6]:
        checks += [{kind: f"{HOST}:{port}"} for kind in ("TCP", "UDP", "H2PING")]
        checks += [{"TCP": f"{HOST}:{port}", "TCPUseTLS": True}]
    checks = [{"Interval": "2s", "Timeout": "1s", "TLSSkipVerify": True, **each} for each in checks]
    await together(
        site.ask("PUT /v1/agent/check/register", {"Name": f"c{n}", **each})
        for n, each in enumerate(checks)
    )
    await asyncio.sleep(SILENCE_S)
    await together(site.ask(f"PUT /v1/agent/check/deregister/c{n}") for n in range(len(checks)))


async def start_edge(site: Site) -> int:
    """Run an edge for the service "api"; return its port."""
    port, services = free_port(), [{"Name": "api", "Hosts": ["*"]}]
    listeners = [{"Port": port, "Protocol": "http", "Services": services}]
    entry = {"Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners}
    await site.ask("PUT /v1/config", entry)
    agent = f"{HOST}:{site.agent.http_port}"
    settings = EdgeSettings(bind=HOST, admin_port=free_port(), http_addr=agent, http_token=TOKEN)
    opened, edge = asyncio.Event(), Edge(settings, SystemClock(), Random(1))
    site.run(edge.run(opened.set), edge.stop)
    await until("edge", opened.wait)
    return port


async def sidecars(site: Site) -> None:
    """HTTP/2 is carried as TCP."""
    port, admin, upstreams = free_port(), free_port(), {"api": free_port(), "db": free_port()}
    scripts = itertools.repeat(([OK], "close"))
    service = await asyncio.get_running_loop().create_server(
        lambda: peers.Peer(*next(scripts)), HOST, port
    )
    site.stack.callback(service.close)
    for name, protocol in (("api", "http"), ("db", "tcp")):
        defaults = {"Kind": "service-defaults", "Protocol": protocol, "Raftreg": rigs.EAGER}
        sources = [{"Name": each, "Action": "allow"} for each in ("web", "edge")]
        allowed = {"Kind": "service-intentions", "Sources": sources}
        await together(
            site.ask("PUT /v1/config", {"Name": name, **each}) for each in (defaults, allowed)
        )
        await site.ask("PUT /v1/agent/service/register", {"Name": name, "Port": port})
    public = {name: free_port() for name in (*upstreams, "web")}
    for name, own in public.items():
        settings = SidecarSettings(
            service=name,
            upstreams=tuple(f"{to}:{at}" for to, at in upstreams.items() if name == "web"),
            http_addr=f"{HOST}:{site.agent.http_port}",
            http_token=TOKEN,
            port=own,
            admin_port=admin if name == "web" else free_port(),
            proxy_port=-1,
            drain_s=1,
        )
        opened = asyncio.Event()
        sidecar = Sidecar(settings, SystemClock(), Random(name))
        site.run(sidecar.run(opened.set), sidecar.stop)
        await until(name, opened.wait)
    upstreams["edge"] = await start_edge(site)
    await together(site.ask("GET /", port=each) for each in upstreams.values())
    calls = [request("GET /"), request("GET /", UPGRADE), request("PUT /", body="unfinished")[:-3]]
    scripts = itertools.cycle(itertools.product([[SWITCHED, b"data"]], ENDS))
    for at in (upstreams["api"], upstreams["edge"]):
        upgrades = (each_end(at, calls[1], *[b""] * pauses) for pauses in (1, 4))
        assert b"HTTP/1.1 101" in await together(upgrades)
    scripts = itertools.cycle(itertools.product(([b""], [HALF], [OK], [OK, OK]), ENDS))
    await together(
        each_end(at, call, *[b""] * pauses)
        for at in upstreams.values()
        for call in calls
        for pauses in (0, 3)
    )
    service.close()
    await together(
        each_end(at, calls[0], tls=tls)
        for at in (admin, public["api"], public["db"], *upstreams.values())
        for tls in (None, site.tls)
    )


async def python_client(site: Site) -> None:
    tls = TlsOptions(ca_file=site.authority.path("ca.pem"))

    async def watch(client: RegistryClient) -> None:
        async for _ in client.kv.watch("k"):
            pass

    async def use(url: str) -> bytes:
        async with RegistryClient(
            url, token=TOKEN, timeout_s=1, tls=tls if "https" in url else None
        ) as client:
            calls = (client.kv.get("k"), client.kv.put("other", b""), watch(client))
            return await together(attempt(each, 1.5) for each in calls)

    assert await together(map(use, [*site.urls(), f"https://{HOST}:{site.agent.https_port}"]))


async def mesh_client(site: Site) -> None:
    others = {f"s{port}": f"{HOST}:{port}" for port in site.faulty["http"]}
    client = await site.stack.enter_async_context(rigs.client(others=others))
    assert await together(attempt(client.get(f"http://{name}/"), 1) for name in others)


async def outside_services(site: Site) -> None:
    upstreams = {f"s{port}": [f"{HOST}:{port}"] for port in site.faulty["http"]}
    config = local_config("web", upstreams)
    config = replace(config, outside=dict.fromkeys(config.endpoints, Outside()))
    client = await site.stack.enter_async_context(MeshClient("web", config=config))
    assert await together(attempt(client.get(f"http://{name}/"), 1) for name in upstreams)


async def kubernetes(site: Site) -> None:
    session = aiohttp.ClientSession(connector=tcp_connector(ssl=site.tls))
    api = Kubernetes(await site.stack.enter_async_context(session), None)
    await together(attempt(api.follow(url, Object, {}, lambda: None), 1) for url in site.urls())


async def between_processes(site: Site) -> None:
    """Break the connections of Raft peers, links, views, forwarded requests and sidecars."""
    ports = {port for each in site.servers for port in (each.raft_port, each.https_port)}
    for end in ("close", "reset", "garbage", "silence"):
        watch = request("GET /v1/kv/?recurse", EVENTS)
        watching = asyncio.get_running_loop().create_task(each_end(site.agent.http_port, watch))
        await asyncio.sleep(0.3)
        peers.end_all({*ports, site.agent.http_port} if end == "reset" else ports, end)
        await watching
        await site.ask("PUT /v1/kv/k", end)


SCENARIOS = (
    *(http_and_links, failed_handshakes, dns_and_recursors, probes, sidecars),
    *(python_client, mesh_client, outside_services, kubernetes, between_processes),
)


async def leftovers(folder: Path, connections: garbage.Connections) -> list[str]:
    found = []
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.sleep, 2 * SILENCE_S)  # the last peers end
        site = Site(folder, stack)
        await site.start()
        gc.collect()
        for scenario in SCENARIOS:
            await scenario(site)
            await asyncio.sleep(SILENCE_S)
            cycles = garbage.cycles()
            if scenario is between_processes:  # chance decides which errors an election causes
                cycles = [each for each in cycles if "() at " not in each]
            found += [f"{scenario.__name__}: {each}" for each in cycles]
        if len(found) <= RACES_MAX and all("cycle (1)" in each for each in found):
            found = []
        for _ in range(10):  # a connection may just be ending
            if not (kept := connections.kept()):
                break
            await asyncio.sleep(1)
        found += kept
    return found


def test_closed_connections_leave_nothing(tmp_path, monkeypatch):
    connections = garbage.Connections(monkeypatch)
    # Captured records would keep their exceptions.
    monkeypatch.setattr(logging.getLogger(), "handlers", [logging.NullHandler()])
    structlog.configure(processors=[lambda *_: ""], logger_factory=structlog.ReturnLoggerFactory())
    monkeypatch.setattr(https, "HANDSHAKE_S", 2.0)
    monkeypatch.setattr(real_disk, "sync_data", lambda _: None)  # time does not wait for its thread
    monkeypatch.setattr(gc, "freeze", lambda: None)
    gc.collect()
    gc.disable()
    try:
        with asyncio.Runner(loop_factory=VirtualUvloop) as runner:
            monkeypatch.setattr(SystemClock, "monotonic", runner.get_loop().time)
            found = runner.run(leftovers(tmp_path, connections))
    finally:
        gc.enable()
    found += [f"no scenario uses {kind}" for kind in connections.unused]
    if found:
        pytest.fail("\n".join(found), pytrace=False)
