"""Sends inputs to a filled cluster, and records what each of them does to its processes."""

import asyncio
import contextlib
import io
import resource
import sys
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import Any

import aiohttp
import dns.asyncquery
import dns.exception
import dns.message
import msgspec
import psutil
from yarl import URL

from bench.cluster import Cluster, cluster
from bench.failure import BenchFailure
from bench.holds.prober import PAUSE_S, QUICK_PAUSE_S
from bench.holds.request import INDEX, Request, Token
from bench.holds.store import QUICK, Size, stages
from bench.systems import RaftregWithAccess
from raftreg.http.access.authorizer import TOKEN_HEADER
from raftreg_cli.demo.plan import Host, Plan
from raftreg_cli.supervise import die_with_parent

#: Cap on the address space of each process.
MEMORY_BYTES_MAX = 2 << 30
RESPONSE_S_MAX = 120.0
#: Status of a request without a response.
NO_RESPONSE = -1
_CONNECTIONS = 32
#: Attempts of a request that prepares, since an election may interrupt it.
_ATTEMPTS = 4
_AGENT = "agent-1"
_HEALTH = "/v1/operator/autopilot/health"


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """What an input did.

    Attributes:
        request: The input.
        status: Status of the response.
        leader_ms, follower_ms, agent_ms: Longest holds until all processes had caught up.
        terms: Increase of the Raft term.
        peak_bytes: Largest resident memory of any process since its start.
        wrong: Response of the input, or of a request around it, with an unexpected status; or "".
        failure: Why the cluster is of no more use, such as a process that ended; or "".
    """

    request: Request
    status: int = NO_RESPONSE
    leader_ms: float = 0.0
    follower_ms: float = 0.0
    agent_ms: float = 0.0
    terms: int = 0
    peak_bytes: int = 0
    wrong: str = ""
    failure: str = ""


class _DenyByDefault(RaftregWithAccess):
    """raftreg with access control. Requests without a token may do nothing."""

    def tokens(self, layout: Plan) -> dict[str, str]:
        management = Token.MANAGEMENT.secret
        return {"initial_management": management, "agent": management, "dns": Token.WIDE.secret}


class Runner:
    """Sends requests to three servers and an agent.

    Args:
        servers: The running cluster.
        session: For the inputs; it adds no header and unpacks no response.
        prober: The process of `bench.holds.prober`, with the targets in the order of the cluster.
    """

    def __init__(
        self, servers: Cluster, session: aiohttp.ClientSession, prober: asyncio.subprocess.Process
    ) -> None:
        self._servers = servers
        self._session = session
        self._prober = prober
        self._kept: dict[str, Any] = {"server": servers.layout.servers[0].http}
        self._open = contextlib.ExitStack()  # closes the open streams
        self._leader = ""
        self._term = 0

    async def fill(self, size: Size) -> None:
        """Write the stored data.

        Raises:
            BenchFailure: A request was refused.
        """
        await self._settle()
        for stage in stages(size):
            rest = iter(stage)
            faults = await asyncio.gather(*(self._prepare(rest) for _ in range(_CONNECTIONS)))
            if any(faults):
                raise BenchFailure(f"filling the cluster: {max(faults)}")
        await self._settle()
        await self._holds_ms()  # the prober begins

    async def measure(self, request: Request) -> Outcome:
        """Send an input with the requests around it."""
        outcome, term = Outcome(request=request), self._term
        try:
            with self._open:
                if wrong := await self._prepare_and_settle(request.before):
                    outcome = Outcome(request=request, wrong=wrong)
                else:
                    outcome = await self._measure(request)
            wrong = await self._prepare_and_settle(request.after)
        except BenchFailure as error:
            return msgspec.structs.replace(outcome, failure=error.message.partition("\n")[0])
        terms = self._term - term
        if terms and outcome.status >= 500:  # the election is the result, not the status
            outcome = msgspec.structs.replace(outcome, wrong="")
        return msgspec.structs.replace(outcome, wrong=outcome.wrong or wrong, terms=terms)

    async def _measure(self, request: Request) -> Outcome:
        leader = self._leader
        status, body = await self._send(request)
        await self._settle()
        holds_ms = await self._holds_ms()
        return Outcome(
            request=request,
            status=status,
            leader_ms=holds_ms.pop(leader),
            agent_ms=holds_ms.pop(_AGENT),
            follower_ms=max(holds_ms.values()),
            peak_bytes=max(_peak_bytes(each.pid) for each in self._servers.processes.values()),
            wrong="" if status in request.expect else _shown(status, body),
        )

    async def _prepare_and_settle(self, requests: Iterable[Request]) -> str:
        """Like `_prepare`; then wait for all processes, and forget their holds."""
        if not requests:
            return ""
        wrong = await self._prepare(requests)
        await self._settle()
        await self._holds_ms()
        return wrong

    async def _prepare(self, requests: Iterable[Request]) -> str:
        """Send requests up to the first unexpected status; return its description, or ""."""
        for request in requests:
            for _ in range(_ATTEMPTS):
                status, body = await self._send(request)
                if status in request.expect or NO_RESPONSE < status < 500:
                    break
                await self._settle()
            if status not in request.expect:
                return f"{request.name}: {_shown(status, body)}"
        return ""

    async def _settle(self) -> None:
        """Wait until all processes have applied all writes; note the leader and its term.

        Raises:
            BenchFailure: A process has ended, or does not catch up.
        """
        servers = self._servers
        self._leader = await servers.ready()
        await servers.until_rows(servers.host(_AGENT), "/v1/health/service/none", 0)
        status, body, _ = await servers.get(servers.host(self._leader), _HEALTH)
        if status in {200, 429}:
            self._term = max(each["LastTerm"] for each in msgspec.json.decode(body)["Servers"])

    async def _holds_ms(self) -> dict[str, float]:
        """Return the longest hold of each process since the last call."""
        return dict(zip(self._servers.processes, await longest_holds_ms(self._prober), strict=True))

    async def _send(self, request: Request) -> tuple[int, bytes]:
        """Send one request; return status and body, and keep what the request asks for."""
        host = self._servers.host(_AGENT if request.agent else self._leader)
        try:
            async with asyncio.timeout(RESPONSE_S_MAX):
                if request.line.startswith("DNS "):
                    return await _ask_dns(host, request), b""
                return await self._ask_http(host, request)
        except (aiohttp.ClientError, dns.exception.DNSException, OSError, KeyError) as error:
            return NO_RESPONSE, repr(error).encode()  # KeyError: a value was not kept

    def _keep(self, name: str, field: str, response: aiohttp.ClientResponse, body: bytes) -> None:
        if field == INDEX:
            self._kept[name] = response.headers[INDEX]
        else:
            self._kept[name] = msgspec.json.decode(body)[field] if field else body

    async def _ask_http(self, host: Host, request: Request) -> tuple[int, bytes]:
        method, target = request.line.format_map(self._kept).split(" ", 1)
        token = {TOKEN_HEADER: request.token.secret} if request.token.secret else {}
        data = request.encoded(self._kept)
        response = await self._session.request(
            method,
            URL(f"http://{host.http}{target}", encoded=True),
            data=None if data is None else io.BytesIO(data),
            headers={**token, **request.headers},
        )
        wait_s = response.headers.get("Retry-After", "1" if "history" in request.name else "")
        if response.status == 429 and wait_s:
            # The hold of an earlier input counts as overload for some seconds, and the history is
            # busy until it has recorded that input.
            response.release()
            await asyncio.sleep(float(wait_s))
            return await self._ask_http(host, request)
        if request.until is None:
            body = await response.read()
            if request.keep is not None and response.status == 200:
                self._keep(*request.keep, response, body)
            return response.status, body
        self._open.callback(response.close)
        seen = b""
        while request.until not in seen and (chunk := await response.content.readany()):
            seen = seen[-len(request.until) :] + chunk
        return response.status, seen


async def _ask_dns(host: Host, request: Request) -> int:
    """Send a query over TCP, which has room for the largest answer; return the response code."""
    _, rdtype, name = request.line.split()
    query = dns.message.make_query(name, rdtype)
    return (await dns.asyncquery.tcp(query, host.address, port=host.dns_port)).rcode()


def _shown(status: int, body: bytes) -> str:
    return f"status {status}: {' '.join(body[:200].decode('utf-8', 'replace').split())}"


def _peak_bytes(pid: int) -> int:
    """Return the largest resident memory that a process has had; 0 if it has ended."""
    with contextlib.suppress(OSError):
        for line in Path(f"/proc/{pid}/status").read_text(encoding="utf-8").splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) * 1024
    return 0


@contextlib.asynccontextmanager
async def filled(parent: Path | None, size: Size) -> AsyncIterator[Runner]:
    """Run a filled cluster with access control and a cap on memory while the block runs.

    Raises:
        BenchFailure: It does not start, or can't be filled.
    """
    async with (
        cluster(parent, agents=1, start=False, system=_DenyByDefault()) as servers,
        aiohttp.ClientSession(
            auto_decompress=False,
            skip_auto_headers=("Accept-Encoding", "Content-Type"),
            timeout=aiohttp.ClientTimeout(),
        ) as session,
    ):
        servers.session.headers[TOKEN_HEADER] = Token.MANAGEMENT.secret
        await servers.start(list(servers.processes))
        for process in servers.processes.values():
            psutil.Process(process.pid).rlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX,) * 2)
        async with probing(servers, QUICK_PAUSE_S if size is QUICK else PAUSE_S) as prober:
            runner = Runner(servers, session, prober)
            await runner.fill(size)
            yield runner


async def longest_holds_ms(prober: asyncio.subprocess.Process) -> list[float]:
    """Return the longest hold of each probed process since the last call."""
    assert prober.stdin is not None
    assert prober.stdout is not None
    prober.stdin.write(b"\n")
    return list(msgspec.json.decode(await prober.stdout.readline()))


@contextlib.asynccontextmanager
async def probing(
    servers: Cluster, pause_s: float, only: str = ""
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Probe all processes of a cluster, or only the named one, while the block runs."""
    targets = [
        f"{servers.host(name).address}:{servers.host(name).dns_port}={process.pid}"
        for name, process in servers.processes.items()
        if only in {"", name}
    ]
    prober = await asyncio.create_subprocess_exec(
        *die_with_parent.command(
            [sys.executable, "-m", "bench.holds.prober", str(pause_s), *targets]
        ),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    try:
        yield prober
    finally:
        if prober.returncode is None:
            prober.kill()
        await prober.communicate()
