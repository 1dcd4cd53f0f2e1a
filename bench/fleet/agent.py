"""A simulated agent: the parts of `AgentApp` and `LocalAgent` that talk to servers."""

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from bench.fleet import renewals
from bench.fleet.chunks import Chunks
from bench.fleet.finder import RestingFinder
from bench.fleet.hosts import HostRows
from bench.fleet.network import CLOCK, Network
from bench.fleet.renewals import RENEW_S, TTL_S, RenewalClient
from bench.fleet.transport import WireClient, WireTransport
from bench.fleet.view import FeedClient, FeedTransport, IndexView
from raftreg.client.api import RegistryClient
from raftreg.client.http import TOKEN_HEADER
from raftreg.client.tls import ClientTls
from raftreg.errors import RaftregError
from raftreg.http.access.authorizer import TOKEN_FROM_HEADER
from raftreg.http.access.denials import LASTING_EVERY_S
from raftreg.http.reply import AGENT_HEADER
from raftreg.model import Node
from raftreg.problems import Problems
from raftreg.remote.known_servers import LINKS_KEPT, Member
from raftreg.remote.links import spread_s
from raftreg_agent.access.host_rights import REPORT_EVERY_S, send_report
from raftreg_agent.cluster import trust
from raftreg_agent.cluster.connections import ATTEMPT_S
from raftreg_agent.cluster.problem_reports import report_problems
from raftreg_agent.coordinates import YOUNG_ROUNDS, CoordinateKeeper, HttpProber, pace_s, scale_of
from raftreg_agent.expiry.lease import HEDGES, LeaseKeeper
from raftreg_agent.registration.ledger import SyncLedger
from raftreg_agent.registration.registrar import Registrar


@dataclass(frozen=True)
class Shared:
    """What the agents of a process have in common.

    Attributes:
        members: The servers.
        nodes: Has an entry for each host of the fleet.
        tls: TLS of connections to servers.
        rng: Source of jitter and ids.
        chunks: Decodes the view streams.
    """

    members: Sequence[Member]
    nodes: dict[str, Node]
    tls: ClientTls
    rng: Random
    chunks: Chunks


class _Prober(HttpProber):
    """Pings servers over wires."""

    def __init__(self, agent: Agent, rng: Random) -> None:
        super().__init__(agent.rows.node.name, CLOCK, rng)
        self._agent = agent

    async def _client(self, address: str) -> RegistryClient:
        if address not in self._clients:
            self._clients[address] = self._agent.client_of(address)
        return self._clients[address]


class Agent:
    """One process of an agent with a data directory. A restart makes a new object.

    Args:
        rows: The registrations of its host.
        token: Its token.
        shared: See `Shared`.
        has_links: False: it opens a connection for each kind of request.

    Attributes:
        client: For syncs, reports and the view.
        watch_client: For forwarded blocking queries.
    """

    def __init__(self, rows: HostRows, token: str, shared: Shared, *, has_links: bool) -> None:
        self.rows, self.token, self.has_links = rows, token, has_links
        self._shared = shared
        self._is_new = True
        self._task: asyncio.Task[None] | None = None
        tls, rng, join = shared.tls, shared.rng, [member.url for member in shared.members]
        network = self._network = Network(rows.node.address, tls, rng)
        feeds = FeedTransport(network, shared.chunks)
        self.client = FeedClient(join, feeds, tls, rng, ATTEMPT_S, hedges=1)
        self._renewals = RenewalClient(
            join, WireTransport(network), tls, rng, renewals.ATTEMPT_S, HEDGES
        )
        self.watch_client = WireClient(join, WireTransport(network), tls, rng)
        self._clients = (self.client, self._renewals, self.watch_client)
        headers = {AGENT_HEADER: rows.node.name, TOKEN_FROM_HEADER: "agent", TOKEN_HEADER: token}
        for client in self._clients:
            client.use_headers(headers)
        self.view = IndexView(self.client, feeds, rng, shared.nodes)
        self._ledger = SyncLedger()
        self._registrar = Registrar(self.client, self._ledger, rows, CLOCK, rng)
        self._lease = LeaseKeeper(
            self._renewals,
            self._ledger,
            rows,
            self._registrar,
            CLOCK,
            rng,
            renew_s=RENEW_S,
            ttl_s=TTL_S,
            replace_id=None,
            is_in_large_fleet=lambda: network.links.is_in_large_fleet,
        )
        self._finder = self._new_finder(join)
        self._renewals.on_change = feeds.on_change = self._finder.wake
        self._coordinates = CoordinateKeeper(
            rows.node.name,
            self.client,
            lambda: self._finder.ping_targets,
            _Prober(self, rng),
            CLOCK,
            rng,
            self.count_hosts,
        )

    async def count_hosts(self) -> int:
        """Return the size of the fleet, once the view is ready."""
        await self.view.ready.wait()
        return len(self._shared.nodes)

    def _new_finder(self, join: list[str]) -> RestingFinder:
        shared = self._shared
        finder = RestingFinder(
            join,
            self._clients,
            self.view,
            self._network.links,
            in_contact=lambda: self.view.leader_known and not self._lease.failing,
            tls=shared.tls,
            data_dir=None,
            clock=CLOCK,
            rng=shared.rng,
        )
        finder.client_of = self.client_of
        finder.is_steady = lambda: self.is_steady
        members = shared.rng.sample(shared.members, len(shared.members))
        finder.remember(members, spread_s(len(shared.nodes)))
        return finder

    def client_of(self, url: str) -> WireClient:
        """Create a client for one server, without a token."""
        return WireClient([url], WireTransport(self._network), self._shared.tls, self._shared.rng)

    def restarted(self) -> Agent:
        """Return the next process of this agent, with the list of servers that it has saved."""
        agent = Agent(self.rows, self.token, self._shared, has_links=self.has_links)
        agent._finder.remember(self._finder.members, spread_s(len(self._shared.nodes)))
        agent._lease.resume()
        return agent

    def skip_start(self) -> None:
        """Become an agent that has registered its rows, and has run for long."""
        self._ledger.presume(self.rows, CLOCK.monotonic())
        self._lease.claim.granted.set()
        self._is_new = False

    @property
    def is_running(self) -> bool:
        """True between `start` and `stop`."""
        return self._task is not None

    @property
    def is_steady(self) -> bool:
        """True while renewals and beats only repeat themselves."""
        return self._renewals.is_steady and self.view.is_steady

    def is_served(self, since_s: float) -> bool:
        """Return whether the lease was renewed and the view was current after a time."""
        age_s = self.view.age_s
        is_current = age_s is not None and CLOCK.monotonic() - age_s > since_s
        is_synced = self._registrar.quiet and not self._lease.failing
        return is_current and is_synced and self._renewals.renewed_s > since_s

    def start(self, tasks: asyncio.TaskGroup, delay_s: float = 0.0) -> None:
        """Start the agent, or go on after `stop`."""
        self._connect(tasks)
        self._task = tasks.create_task(self._run(delay_s))

    def _connect(self, tasks: asyncio.TaskGroup) -> None:
        self._network.release()
        if self.has_links:
            self._network.links.start(tasks)

    async def _run(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        is_new, self._is_new = self._is_new, False
        async with asyncio.TaskGroup() as tasks:
            for run in (self._registrar.run, self._lease.run, self.view.run):
                tasks.create_task(run())
            if self.has_links:  # agents without them only call the addresses of `join`
                tasks.create_task(self._finder.run())
            tasks.create_task(self._compare_ca(at_once=is_new))
            if is_new:
                tasks.create_task(self._report_denials())
                host = self.rows.node.name, Problems(), self.client
                tasks.create_task(report_problems(*host, self.count_hosts, self._shared.rng))
            else:
                pause_s = pace_s(self._coordinates.rounds, scale_of(len(self._shared.nodes)))
                await asyncio.sleep(pause_s * self._shared.rng.random())
            await self._coordinates.run()

    async def _compare_ca(self, *, at_once: bool) -> None:
        """Send the requests of `Trust`."""
        period_s = trust.period_s(await self.count_hosts())
        await asyncio.sleep(0.0 if at_once else period_s * self._shared.rng.random())
        while True:
            with contextlib.suppress(RaftregError):
                await trust.history(self.client, self.rows.node.name, "00000000")
            await asyncio.sleep(period_s)

    async def _report_denials(self) -> None:
        """Send the one empty report of `HostRights`."""
        await asyncio.sleep(REPORT_EVERY_S * self._shared.rng.uniform(0.5, 1.5))
        while not await send_report(self.client, []):  # noqa: ASYNC110
            await asyncio.sleep(LASTING_EVERY_S)

    async def stop(self, *, silently: bool = False) -> None:
        """End all tasks and connections. If `silently`, the servers see nothing of it."""
        task, self._task = self._task, None
        if task is None:
            return
        if silently:
            self._network.silence()
        task.cancel()
        await self._network.links.close()
        await asyncio.wait([task])
        for client in self._clients:
            await client.close()

    async def settle(self, tasks: asyncio.TaskGroup) -> None:
        """Run at the home server with a link in reserve, as minutes after the last failure."""
        self._connect(tasks)
        links = self._network.links
        for member in self._finder.members[:LINKS_KEPT]:
            if self.has_links and member.url not in links:
                links.pacer.spread_s = 0
                links.pacer.links_changed(CLOCK.monotonic())
                with contextlib.suppress(OSError):
                    (await self._network.open(member.url)).close()
        links.pacer.spread_s = spread_s(len(self._shared.nodes))
        self._finder.settle()
        self._coordinates.rounds = YOUNG_ROUNDS + 1
        if not self.is_running:
            self.start(tasks, RENEW_S * self._shared.rng.random())

    def change(self) -> None:
        """Change the status of a check."""
        self._ledger.touch_check(self.rows.change(CLOCK.monotonic()))
        self._registrar.kick()
        self._renewals.interrupt()
