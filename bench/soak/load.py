"""The kinds of churn. Each step uses new names, and checks that the product has done its part."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from http import HTTPStatus
from random import SystemRandom
from typing import Any, Final

import dns.asyncquery
import dns.message
import dns.rcode
import msgspec

from bench.failure import BenchFailure
from bench.fleet.hosts import HostRows
from bench.responder import FixedHttp
from bench.soak.churn import Churn, Undo
from bench.soak.site import (
    AGENTS,
    APPLICATION_PORT,
    HOSTS,
    PORTS,
    PORTS_OF_SIDECAR,
    SERVERS,
    TIMEOUT_S,
    Site,
    until,
)
from raftreg.client.api import RegistryClient
from raftreg.client.tls import client_tls
from raftreg.http.reply import AGENT_HEADER
from raftreg.model import FORGET_AFTER_META
from raftreg.remote.links import Links
from raftreg.runtime.clock import SystemClock, new_id
from raftreg.schema.access.joining import JOIN_PATH, JoinBody, parse_word
from raftreg_agent.expiry.lease import RENEW_PATH
from raftreg_agent.registration.ledger import SyncLedger
from raftreg_agent.registration.registrar import MSGPACK, SYNC_PATH

WAVE_CONNECTIONS: Final = 100
RELEASE_INSTANCES: Final = 20
_VIEW_PATH: Final = "/v1/internal/view"


class Load:
    """The steps of all kinds of churn; see `Churn` for their arguments.

    Attributes:
        wave: Held while a wave of connections is open.
    """

    def __init__(self, site: Site) -> None:
        self.wave = asyncio.Lock()
        self._site = site
        self._tls = client_tls(site.tls)
        self._rng = SystemRandom()
        self._indexes = dict.fromkeys(AGENTS, "1")
        self._running: dict[str, contextlib.ExitStack] = {}

    def close(self) -> None:
        """Stop the instances that still run in this process."""
        for running in self._running.values():
            running.close()

    def kinds(self) -> list[Churn]:
        """Return all kinds, with their pace and live size."""
        return [
            Churn(self.hosts, 6.0, live=20),
            Churn(self.instances, 2.0, live=50),
            Churn(self.keys, 1.0, live=100),
            Churn(self.sessions, 4.0, live=10),
            Churn(self.tokens, 4.0, live=20),
            Churn(self.entries, 6.0, live=10),
            Churn(self.waves, 45.0),
            Churn(self.watches, 1.0),
            Churn(self.dns_names, 0.2),
            Churn(self.calls, 0.5),
            Churn(self.new_services, 10.0, live=5),
            Churn(self.releases, 30.0, live=1),
            Churn(self.envoys, 20.0),
            Churn(self.client_uses, 6.0),
        ]

    async def hosts(self, number: int, undo: Undo) -> None:
        """Join by the invitation, register, get a lease and the view, and vanish."""
        rows, token = HostRows(number, instances=2), new_id()
        node = rows.node = msgspec.structs.replace(
            rows.node, address=self._site.address(AGENTS[0]), meta={FORGET_AFTER_META: "10"}
        )
        secret = parse_word(self._site.invitation).secret.hex()
        async with self._connected(number, "", has_link=False) as client:
            body = JoinBody(secret=secret, node=node.name, token=token)
            await client.request("PUT", JOIN_PATH, json=body)
        batch = SyncLedger().next_batch(rows)
        assert batch is not None
        claim = {"name": node.name, "id": node.id, "address": node.address, "ttl_s": 10.0}
        async with self._connected(number, token, has_link=True) as client:
            data = msgspec.msgpack.encode(batch.command)
            await client.request("PUT", SYNC_PATH, data=data, headers=MSGPACK)
            await client.request("PUT", RENEW_PATH, json={"nodes": [claim], "sessions": []})
            async with client.stream(_VIEW_PATH, headers={AGENT_HEADER: node.name}) as view:
                await anext(aiter(view))

        async def is_forgotten() -> bool:
            return not await self._client(number).catalog.node(node.name)

        undo.append(partial(until, f"{node.name} is forgotten", is_forgotten))

    async def instances(self, number: int, undo: Undo) -> None:
        """Register an instance with a check at an agent. Five instances share a service."""
        client, name = self._client(number, AGENTS), f"instance-{number:06}"
        undo.append(_deletion(client, "PUT", f"/v1/agent/service/deregister/{name}"))
        target = f"http://{self._site.address(AGENTS[1])}:{APPLICATION_PORT}/{name}"
        check = {"HTTP": target, "Interval": "30s"}
        body = {"ID": name, "Name": f"job-{number // 5:06}", "Tags": [name], "Check": check}
        await client.request("PUT", "/v1/agent/service/register", json=body)

    async def keys(self, number: int, undo: Undo) -> None:
        """Write a key of 1 KiB, and read it."""
        client, key, value = (
            self._client(number),
            f"keys/{number:06}/value",
            self._rng.randbytes(1024),
        )
        undo.append(partial(client.kv.delete, key))
        await client.kv.put(key, value)
        entry = await client.kv.get(key)
        _expect(entry and entry.value, value)

    async def sessions(self, number: int, undo: Undo) -> None:
        """Lock a key with a new session. Every other session expires before it is destroyed."""
        client, key = self._client(number), f"locks/{number:06}"
        session = await client.session.create(name=key, ttl_s=10.0 if number % 2 else 600.0)
        undo += [partial(client.kv.delete, key), partial(client.session.destroy, session)]
        _expect(await client.kv.acquire(key, b"", session), wanted=True)

    async def tokens(self, number: int, undo: Undo) -> None:
        """Make a policy and a token. A short-lived client writes with it, as a command does."""
        client, name, accessor = self._client(number), f"policy-{number:06}", new_id()
        rules = {"Name": name, "Rules": f'key_prefix "{name}" {{ policy = "write" }}'}
        policy = (await client.request("PUT", "/v1/acl/policy", json=rules)).json(dict)
        undo.append(_deletion(client, "DELETE", f"/v1/acl/policy/{policy['ID']}"))
        body = {"AccessorID": accessor, "Policies": [{"Name": name}]}
        token = (await client.request("PUT", "/v1/acl/token", json=body)).json(dict)["SecretID"]
        undo.append(_deletion(client, "DELETE", f"/v1/acl/token/{accessor}"))
        undo.append(partial(client.kv.delete, name))
        url = self._site.url(HOSTS[number % len(HOSTS)])
        async with RegistryClient(url, token=token, tls=self._tls, timeout_s=TIMEOUT_S) as own:
            await own.kv.put(name, b"")

    async def entries(self, number: int, undo: Undo) -> None:
        """Write a configuration entry, and read the discovery chain of its service."""
        client, name = self._client(number), f"entry-{number:06}"
        undo.append(_deletion(client, "DELETE", f"/v1/config/service-defaults/{name}"))
        entry = {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
        await client.request("PUT", "/v1/config", json=entry)
        await client.request("GET", f"/v1/discovery-chain/{name}")

    async def waves(self, number: int, _: Undo) -> None:
        """Open TLS connections to a server, half of them links; close them during a watch."""

        async def watch(place: int) -> None:
            await asyncio.sleep(place * 0.02)
            async with (
                self._connected(number, self._site.token, has_link=place % 2 == 0) as client,
                contextlib.aclosing(client.kv.watch(f"waves/{number}/{place}")) as changes,
            ):
                await anext(changes)
                await all_open.wait()
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(anext(changes), 2.0)

        all_open = asyncio.Barrier(WAVE_CONNECTIONS)
        async with self.wave, asyncio.TaskGroup() as tasks:
            for place in range(WAVE_CONNECTIONS):
                tasks.create_task(watch(place))

    async def watches(self, number: int, _: Undo) -> None:
        """Send each agent blocking queries: for services that change, and for a new name."""
        for agent, index in self._indexes.items():
            for name in (f"job-{number // 10:06}", f"absent-{number:06}", "shop"):
                query = {"stale": "", "index": index, "wait": "20ms"}
                path = f"/v1/health/service/{name}"
                response = await self._site.clients[agent].request("GET", path, params=query)
            self._indexes[agent] = response.headers["X-Consul-Index"]

    async def dns_names(self, number: int, _: Undo) -> None:
        """Resolve a new name; every seventh time one that exists."""
        name, code = f"name-{number:06}", dns.rcode.NXDOMAIN
        if number % 7 == 0:
            name, code = "app", dns.rcode.NOERROR
        query = dns.message.make_query(f"{name}.service.consul", "SRV")
        address = self._site.address(HOSTS[number % len(HOSTS)])
        _expect((await dns.asyncquery.udp(query, address, 10.0, PORTS["dns"])).rcode(), code)

    async def calls(self, number: int, _: Undo) -> None:
        """Call a new path through both sidecars."""
        _expect((await self._call(f"http://api/orders/{number}"))[0], HTTPStatus.OK)

    async def new_services(self, number: int, undo: Undo) -> None:
        """Start a service, and call it through a sidecar."""
        name = f"preview-{number:06}"
        await self._start_instances(name, name, 1, undo)
        await until(f"{name} responds", partial(self._responds, name, name))

    async def releases(self, number: int, undo: Undo) -> None:
        """Start a new version of a service, and roll it out while it is called."""
        client, version, path = self._client(number), f"v{number:06}", "/v1/mesh/rollouts/shop"
        await self._start_instances("shop", version, RELEASE_INSTANCES, undo)
        if number:
            body = {"New": version, "Filter": f'Service.Meta.version == "{version}"'}
            try:
                await client.request("PUT", path, json=body | {"Steps": [50]})
                await until(f"{version} responds", partial(self._responds, "shop", version))
            finally:
                await client.request("PUT", f"{path}/promote", params={"full": ""})
        for _ in range(RELEASE_INSTANCES):
            await until(f"{version} responds", partial(self._responds, "shop", version))

    async def envoys(self, number: int, _: Undo) -> None:
        """Get the clusters of a new service by xDS, as a starting Envoy does."""
        client, name = self._site.clients[AGENTS[1]], f"envoy-{number:06}"
        node = {"cluster": name, "metadata": {"upstreams": ["shop:9191"], "instance": name}}
        response = await client.request("POST", "/v3/discovery:clusters", json={"node": node})
        _expect(b"shop" in response.body, wanted=True)

    async def client_uses(self, number: int, _: Undo) -> None:
        """Let the application register, watch and lock a new name."""
        url = f"http://{self._site.address(AGENTS[1])}:{APPLICATION_PORT}/use/task-{number:06}"
        async with self._site.http.get(url) as response:
            _expect(response.status, HTTPStatus.OK)

    def _client(self, number: int, hosts: tuple[str, ...] = HOSTS) -> RegistryClient:
        return self._site.clients[hosts[number % len(hosts)]]

    @contextlib.asynccontextmanager
    async def _connected(
        self, number: int, token: str, *, has_link: bool
    ) -> AsyncIterator[RegistryClient]:
        """Yield a new client of a server; with a link, its requests go as those of an agent."""
        url = self._site.url(SERVERS[number % len(SERVERS)])
        links = Links(self._tls, SystemClock(), self._rng)
        client = RegistryClient(url, token=token, tls=self._tls, tunnel=links, timeout_s=TIMEOUT_S)
        async with asyncio.TaskGroup() as tasks, client:
            if has_link:
                links.start(tasks)
            try:
                yield client
            finally:
                await links.close()

    async def _start_instances(self, service: str, version: str, count: int, undo: Undo) -> None:
        """Register instances on an external node. Each responds with its version at a new port."""
        client, address = self._site.clients[SERVERS[0]], self._site.address(AGENTS[1])
        node = {"Node": f"node-{version}", "Address": address}
        undo.append(partial(self._stop_instances, version))
        undo.append(_deletion(client, "PUT", "/v1/catalog/deregister", node))
        running = self._running[version] = contextlib.ExitStack()

        class Instance(FixedHttp):
            def connection_made(self, transport: asyncio.BaseTransport) -> None:
                super().connection_made(transport)
                running.callback(transport.close)

        for place in range(count):
            respond = partial(Instance, version.encode())
            listener = await asyncio.get_running_loop().create_server(respond, address, 0)
            running.callback(listener.close)
            row = {
                "ID": f"{version}-{place}",
                "Service": service,
                "Port": listener.sockets[0].getsockname()[1],
                "Meta": {"version": version},
            }
            await client.request("PUT", "/v1/catalog/register", json=node | {"Service": row})

    async def _stop_instances(self, version: str) -> None:
        self._running.pop(version).close()

    async def _call(self, url: str) -> tuple[int, str]:
        proxy = f"http://{self._site.address(AGENTS[0])}:{PORTS_OF_SIDECAR['proxy-port']}"
        async with self._site.http.get(url, proxy=proxy) as response:
            return response.status, await response.text()

    async def _responds(self, service: str, version: str) -> bool:
        return await self._call(f"http://{service}/") == (HTTPStatus.OK, version)


def _deletion(
    client: RegistryClient, method: str, path: str, body: Any = None
) -> Callable[[], Awaitable[object]]:
    return partial(client.request, method, path, json=body, accept=(200, 404))


def _expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise BenchFailure(f"got {found!r:.80} instead of {wanted!r:.80}")
