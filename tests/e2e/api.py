"""HTTP and DNS requests to the members of a cluster, independent of raftreg's own client."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
import dns.asyncquery
import dns.exception
import dns.message
import dns.rcode

from tests.e2e.cluster import DNS_PORT, Cluster, Member
from tests.support.waiting import until

_REQUEST_S_MAX = 30.0
_LATER_S = 0.2
_DNS_S_MAX = 2.0


@dataclass(frozen=True)
class Response:
    """An HTTP response.

    Attributes:
        host: Node name of the member that sent it.
        status: HTTP status.
        headers: Headers.
        body: Body.
    """

    host: str
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def text(self) -> str:
        """The body as text."""
        return self.body.decode("utf-8", "replace")

    @property
    def index(self) -> int:
        """Value of `X-Consul-Index`."""
        return int(self.headers["X-Consul-Index"])

    @property
    def says_later(self) -> bool:
        """Whether a busy server has refused the request, which had no effect."""
        return self.headers.get("X-Raftreg-Error") == "not_proposed" and (
            self.status == 429 or "try again later" in self.text
        )

    def json(self) -> Any:
        """Return the body as JSON; raise an AssertionError unless the status is 200."""
        assert self.status == 200, f"{self.host}: {self.status} {self.text[:500]}"
        return json.loads(self.body)


class Api:
    """Sends requests to the members of a cluster.

    Args:
        session: HTTP session without a limit of connections.
    """

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session

    async def request(
        self,
        method: str,
        member: Member,
        path: str,
        *,
        body: object = None,
        data: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        limit_s: float = _REQUEST_S_MAX,
    ) -> Response:
        """Send an HTTP request. `body` is sent as JSON, `data` unchanged.

        While a busy server says "try again later", the request is repeated for up to `limit_s`.

        Raises:
            OSError: The connection failed or broke, or there was no response in time.
        """
        payload = json.dumps(body).encode() if body is not None else data
        now = asyncio.get_running_loop().time
        ends_s = now() + limit_s
        while True:
            response = await self._send(method, member, path, payload, headers, limit_s)
            if not response.says_later or now() > ends_s:
                return response
            await asyncio.sleep(_LATER_S)

    async def _send(self, method, member, path, payload, headers, limit_s) -> Response:
        try:
            async with self._session.request(
                method,
                member.url + path,
                data=payload,
                headers=headers,
                timeout=aiohttp.ClientTimeout(total=limit_s),
            ) as response:
                content = await response.read()
                return Response(member.name, response.status, response.headers.copy(), content)
        except aiohttp.ClientError as error:
            raise ConnectionError(f"{member.name}: {error!r}") from error

    async def get(self, member: Member, path: str, *, limit_s: float = _REQUEST_S_MAX) -> Response:
        """Send a GET request."""
        return await self.request("GET", member, path, limit_s=limit_s)

    async def put(self, member: Member, path: str, body: object = None) -> Response:
        """Send a PUT request with JSON. Any status but 200 fails the test."""
        answer = await self.request("PUT", member, path, body=body)
        assert answer.status == 200, f"{answer.host}: {answer.status} {answer.text[:500]}"
        return answer

    # -- keys, services and DNS -------------------------------------------------------------------

    async def kv_put(self, member: Member, key: str, value: bytes, query: str = "") -> bool:
        """Write a key; return the result of the registry (False: a condition did not hold)."""
        answer = await self.request("PUT", member, f"/v1/kv/{key}{query}", data=value)
        return bool(answer.json())

    async def kv_tree(self, member: Member, prefix: str, query: str = "") -> dict[str, bytes]:
        """Return the values of all keys under a prefix."""
        answer = await self.get(member, f"/v1/kv/{prefix}?recurse{query}")
        if answer.status == 404:
            return {}
        return {row["Key"]: base64.b64decode(row["Value"] or "") for row in answer.json()}

    async def passing(self, member: Member, service: str, query: str = "") -> set[str]:
        """Return the ids of the healthy instances of a service."""
        answer = await self.get(member, f"/v1/health/service/{service}?passing{query}")
        return {row["Service"]["ID"] for row in answer.json()}

    async def statuses(self, member: Member, service: str) -> dict[str, str]:
        """Return the status of each check of a service by CheckID."""
        rows = (await self.get(member, f"/v1/health/checks/{service}")).json()
        return {row["CheckID"]: row["Status"] for row in rows}

    async def register(self, agent: Member, name: str, **more: Any) -> str:
        """Register an instance with a passing TTL check; return its id.

        Args:
            agent: The agent.
            name: Name of the service.
            **more: Further fields of the registration, which override the defaults.
        """
        body = {
            "Name": name,
            "ID": f"{name}-at-{agent.name}",
            "Port": 8080,
            "Check": {"TTL": "10m", "Status": "passing"},
        } | more
        await self.put(agent, "/v1/agent/service/register", body)
        return str(body["ID"])

    async def dns(
        self,
        member: Member,
        name: str,
        kind: str = "A",
        *,
        tcp: bool = False,
        limit_s: float = _DNS_S_MAX,
    ) -> dns.message.Message:
        """Send a DNS query to a member.

        Raises:
            OSError: There was no response in time.
        """
        query = dns.message.make_query(name, kind, use_edns=True)
        api = dns.asyncquery.tcp if tcp else dns.asyncquery.udp
        try:
            async with asyncio.timeout(limit_s):
                return await api(query, member.address, port=DNS_PORT)
        except dns.exception.DNSException as error:
            raise ConnectionError(f"{member.name}: {error!r}") from error

    async def addresses(self, member: Member, service: str) -> set[str]:
        """Return the addresses of a service in DNS; empty for NXDOMAIN."""
        answer = await self.dns(member, f"{service}.service.consul")
        return {record.address for rrset in answer.answer for record in rrset}

    # -- state of the cluster ------------------------------------------------------------------

    async def leader(self, cluster: Cluster, among: Iterable[Member] | None = None) -> Member:
        """Wait until all given servers (default: all) report the same running leader; return it."""
        servers = list(cluster.servers if among is None else among)

        async def agreed() -> Member | None:
            named = await asyncio.gather(*(self.leader_at(server) for server in servers))
            for server in servers:
                if server.running and set(named) == {server.raft_address}:
                    return server
            return None

        return await until("one leader, reported by all servers", agreed)

    async def leader_at(self, server: Member) -> str:
        """Return the leader's Raft address as a server reports it; "" if it knows none."""
        return str((await self.get(server, "/v1/status/leader")).json())

    async def settled(self, cluster: Cluster) -> Member:
        """Start stopped members; wait until all report all hosts alive. Return the leader."""
        cluster.start()
        leader = await self.leader(cluster)
        names = {member.name for member in cluster.members}

        async def all_alive() -> bool:
            views = await asyncio.gather(*(self.alive(member) for member in cluster.members))
            return all(view == names for view in views)

        async def all_resolve() -> bool:
            await asyncio.gather(*(self.dns(agent, "consul.") for agent in cluster.agents))
            return True

        await until("all hosts alive, reported by all members", all_alive)
        await until("DNS at every agent", all_resolve)
        return leader

    async def alive(self, member: Member, query: str = "stale") -> set[str]:
        """Return the names of the hosts whose lease is passing, as a member reports them."""
        rows = (await self.get(member, f"/v1/health/state/passing?{query}")).json()
        return {row["Node"] for row in rows if row["CheckID"] == "serfHealth"}

    async def raft(self, server: Member) -> dict[str, str]:
        """Return the group `raft` of /v1/agent/self: state, term, commit_index and others."""
        stats = (await self.get(server, "/v1/agent/self")).json()["Stats"]["raft"]
        return {str(name): str(value) for name, value in stats.items()}

    async def metric(self, member: Member, name: str) -> float:
        """Return the value of a metric without labels."""
        page = (await self.get(member, "/v1/agent/metrics?format=prometheus")).text
        for line in page.splitlines():
            if line.startswith(f"{name} "):
                return float(line.rpartition(" ")[2])
        raise AssertionError(f"{member.name} has no metric {name}")


@asynccontextmanager
async def open_api() -> AsyncIterator[Api]:
    """Give an `Api` while a block runs."""
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        yield Api(session)
