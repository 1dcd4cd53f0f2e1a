"""The servers that an agent uses: it starts with `join`, and then follows the registry's list.

The view stream lists the members of the cluster, and the list is kept on disk. An address of the
list is used once the listed server has answered there. So behind NAT or a load balancer the agent
stays with `join`. At no address does it use a server of another cluster (`own_cluster.py`).

The addresses of `join` are used until all listed servers have answered. While the agent has no
contact with a leader, it asks all servers again, and then every address of the names in `join`.
Requests therefore wait neither for DNS nor for servers that have left the cluster. In a large
fleet, agents that still have a link to a member spread these questions over time: the servers are
probably just slow.

A server of a recovered cluster tells which clusters and servers that one replaces (ADR 31). It is
also used at the address of another member. From then on the agent ignores the replaced servers, and
uses an address of `join` only after it has asked who is there.

Each agent has the members in a random order of its own. It uses the first one, its home, keeps a
link to a second one in reserve, and returns home within minutes after a failure. Behind a load
balancer both links go through its address (`reserve.py`).
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Final
from urllib.parse import urlsplit

import msgspec
import structlog

from raftreg.client.api import RegistryClient
from raftreg.client.retry import ADDRESSES_MAX, Backoff, base_url
from raftreg.client.tls import ClientTls
from raftreg.config import join_host_port
from raftreg.errors import ConfigurationError, RaftregError
from raftreg.problems import Problem
from raftreg.remote.known_servers import LINKS_KEPT, KnownServers, Member
from raftreg.remote.links import Links, spread_s
from raftreg.remote.own_cluster import OwnCluster
from raftreg.remote.reserve import Reserve
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.runtime import resolver
from raftreg.runtime.background import finish_in_thread
from raftreg.runtime.clock import Clock
from raftreg.runtime.durable import write_durably
from raftreg.schema.servers import IDENTITY_PATH, Identity, ListedServer

FILE_NAME: Final = "servers.json"
#: Seconds between two looks at the view's list and at the contact with a leader.
LOOK_EVERY_S: Final = 0.5
#: Time limit for the response of a server, and for that of DNS.
ASK_S: Final = 2.0
#: Mean time between two attempts to return to the first member.
RETURN_EVERY_S: Final = 300.0
#: A view of this age has missed no beat. A lease of 3 s still has time for a third server then.
CURRENT_S: Final = 1.75
#: Waits between searches without contact, and between questions to servers that have not answered.
SEARCH_BACKOFF: Final = Backoff(first_s=1.0, max_s=5.0)
CONFIRM_BACKOFF: Final = Backoff(first_s=1.0, max_s=60.0)

log = structlog.get_logger(__name__)


class _Saved(msgspec.Struct, frozen=True):
    """Content of the file: the `join` under which the rest was learned, and `spread_s`."""

    join: frozenset[str]
    members: tuple[Member, ...]
    spread_s: int = 0
    replaced: frozenset[str] = frozenset()
    cluster: str = ""


def saved_urls(data_dir: Path) -> list[str]:
    """Return the servers that an agent has last known; empty without a readable list."""
    try:
        saved = msgspec.json.decode((data_dir / FILE_NAME).read_bytes(), type=_Saved)
    except OSError, ValueError:
        return []
    return [member.url for member in saved.members]


class ServerFinder:
    """Keeps the addresses of an agent's clients up to date.

    Args:
        join: The setting.
        clients: The agent's clients; they were made with `join`.
        view: Has the registry's list.
        links: Carry the connections of the clients.
        in_contact: Returns whether the agent reaches a cluster with a leader.
        tls: TLS of connections to servers.
        data_dir: Directory for the list; None keeps it in memory only.
        clock: Source of time.
        rng: Source of jitter, and of the order of servers.

    Attributes:
        due_s: Monotonic time at which `look` next asks servers, unless something changes before.
    """

    def __init__(  # noqa: PLR0913 - the parts of a process, by name
        self,
        join: Sequence[str],
        clients: Sequence[RegistryClient],
        view: CatalogView,
        links: Links,
        *,
        in_contact: Callable[[], bool],
        tls: ClientTls,
        data_dir: Path | None,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._clients = clients
        self._view = view
        self._links = links
        self._links_changed = False
        links.on_change, links.is_current = self._follow_links, self._is_current
        links.hears_leader, links.admits = lambda: view.is_current, self._admits
        view.awaits_link = lambda: links.awaits_first
        self._in_contact = in_contact
        self._tls = tls
        self._path = None if data_dir is None else data_dir / FILE_NAME
        self._clock = clock
        self._rng = rng
        self._join = frozenset(map(self._url, join))
        self._known = KnownServers(self._shuffled(self._join))
        self._cluster = OwnCluster(self._known)
        self._saved: _Saved | None = None
        self._save_failed = False
        self._save_due = asyncio.Event()
        self._was_in_contact = False
        self._epoch = ""  # of the view, when a member with a leader last answered
        self._asked: tuple[Member, ...] = ()  # the list at the end of the last round of questions
        self._rounds = 0  # of questions since the last change
        self.due_s = clock.monotonic() + ASK_S  # the requests to `join` get their time first
        self._return_s = self._next_return_s()
        self._search_s = 0.0  # an agent with a link to a member does not search before this time

    @property
    def urls(self) -> list[str]:
        """URLs of the servers that the agent calls, those with a link first."""
        return sorted(self._known.urls(), key=lambda url: url not in self._links)

    @property
    def ping_targets(self) -> list[str]:
        """URLs of the servers to ping. In a large fleet no link is opened for that."""
        urls = self._known.urls()
        linked = [url for url in urls if url in self._links]
        return linked if linked and self._links.is_in_large_fleet else urls

    @property
    def knows_any(self) -> bool:
        """True if there is an address to begin with."""
        return bool(self._known.seeds or self._known.members)

    def problems(self, node: str) -> Iterator[Problem]:
        """Yield the problems that the host with this name has with its addresses of servers."""
        return self._cluster.problems(node, in_contact=self._in_contact())

    def load(self) -> None:
        """Read the list from disk, unless it is damaged. With another `join` only the id counts."""
        if self._path is None or not self._path.exists():
            return
        try:
            saved = msgspec.json.decode(self._path.read_bytes(), type=_Saved)
        except (OSError, ValueError) as error:
            log.warning("saved_servers_ignored", path=str(self._path), reason=str(error))
            return
        self._cluster.id = saved.cluster
        if saved.join != self._join:
            self._cluster.may_move = True
            log.info("saved_servers_ignored", path=str(self._path), reason="join has changed")
            return
        self._saved = saved
        self._links.pacer.spread_s = saved.spread_s
        # The list may be older than the setting that demands HTTPS.
        members = (Member(each.id, self._usable(each.url, secure=False)) for each in saved.members)
        self._known.learn(members)
        self.due_s = 0.0
        if saved.replaced:
            self._known.replaced = saved.replaced
            self._apply()

    def add(self, address: str) -> None:
        """Use a server that was just seen to answer, as if it were in `join`."""
        url = self._url(address)
        if url not in self._known.seeds:
            self._known.seeds = [url, *self._known.seeds][:ADDRESSES_MAX]
        self._cluster.may_move |= not self._in_contact()
        self._reach(url)

    async def use_join(self, join: Sequence[str]) -> None:
        """Apply another value of `join`.

        If one of its servers answers, the list is learned anew from there; from another cluster
        only if none of this one answers. Otherwise the present servers stay, so that a wrong
        address cuts no host off.
        """
        urls = frozenset(map(self._url, join))
        self._known.seeds = self._shuffled(urls)
        self._cluster.may_move = True
        self._cluster.others.clear()
        if found := await self._search_seeds(lambda _: None):
            self._join = urls
            self._known.learn(())
            self._known.reached = found
        else:
            log.warning("join_not_reached", join=sorted(urls), consequence="the servers stay")
        self._apply()

    @property
    def seeds(self) -> list[str]:
        """URLs of the present `join`."""
        return sorted(self._known.seeds)

    async def run(self) -> None:
        """Call `look` every `LOOK_EVERY_S`, keep a reserve, and save the list, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_reserve())
            tasks.create_task(self._keep_saved())
            while True:
                await self.look()
                await asyncio.sleep(LOOK_EVERY_S)

    async def look(self) -> None:
        """Follow the list and keep the links. Search for servers if there is no contact."""
        in_contact = self._in_contact()
        relinked, self._links_changed = self._links_changed and bool(self._known.members), False
        if self._was_in_contact and not in_contact:
            self._postpone_search()
        if self._learn() or relinked or in_contact != self._was_in_contact:
            self._rounds, self.due_s, self._was_in_contact = 0, 0.0, in_contact
        self._tend_links()
        if self._clock.monotonic() >= self.due_s and (in_contact or self._may_search()):
            self._save_due.set()
            await self._learn_during(
                self._confirm(self._to_ask()) if in_contact else self._search()
            )
            self._asked = self._known.members
            self._save_due.set()
            backoff = CONFIRM_BACKOFF if in_contact else SEARCH_BACKOFF
            self.due_s = self._clock.monotonic() + backoff.delay_s(self._rounds, self._rng)
            self._rounds += 1
        elif in_contact and self._clock.monotonic() >= self._return_s:
            self._return_s = self._next_return_s()
            await asyncio.gather(self._return_home(), *map(self._ask_own, self._cluster.others))

    async def _keep_reserve(self) -> None:
        """Keep links to two servers behind a load balancer."""
        known, reserve = self._known, Reserve(self._links, self._ask_member, self._clock, self._rng)
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            shared = known.shared_urls() if self._asked == known.members else []
            if shared and (pair := await reserve.look(known.urls(), shared)):
                known.pair = pair
                self._apply()

    def _postpone_search(self) -> None:
        self._search_s = self._clock.monotonic() + self._rng.random() * self._links.pacer.spread_s

    def _may_search(self) -> bool:
        is_linked = any(self._links.is_open(member.url) for member in self._known.confirmed)
        return not is_linked or self._clock.monotonic() >= self._search_s

    async def _learn_during(self, questions: Coroutine[None, None, object]) -> None:
        """Ask servers. If the list changes meanwhile, save it, and ask its members instead.

        A server that has gone takes `ASK_S`; the other known servers may be replaced in that time.
        """
        async with asyncio.TaskGroup() as tasks:
            asking = tasks.create_task(questions)
            while not asking.done():
                await asyncio.wait([asking], timeout=LOOK_EVERY_S)
                if self._learn():
                    asking.cancel()
                    self._save_due.set()
                    asking = tasks.create_task(self._confirm(self._to_ask()))

    def _next_return_s(self) -> float:
        return self._clock.monotonic() + RETURN_EVERY_S * (0.5 + self._rng.random())

    def _tend_links(self) -> None:
        if hosts := len(self._view.catalog.nodes):
            self._links.pacer.spread_s = spread_s(hosts)
        self._links.tend(self.urls[:LINKS_KEPT])

    def _is_current(self) -> bool:
        age_s = self._view.age_s
        return age_s is not None and age_s < CURRENT_S and self._view.address in self._links

    def _follow_links(self) -> None:
        self._links_changed = True
        self._apply()

    def _to_ask(self) -> list[Member]:
        """Return the members that have not answered yet, and others while a reserve is missing.

        A new epoch of the view may mean a recovery, so all are asked then.
        """
        known, links = self._known, self._links
        self._epoch = self._epoch or self._view.epoch
        if self._view.epoch != self._epoch:
            return list(known.members)
        lacks_reserve = sum(url in links for url in known.urls()) < LINKS_KEPT
        return [
            member
            for member in known.members
            if member not in known.confirmed or (lacks_reserve and member.url not in links)
        ]

    async def _return_home(self) -> None:
        """Prefer the first member if it has a leader, so that a server that is back gets agents."""
        home = next((each for each in self._known.members if each.url), None)
        if home is None or not await self._confirm([home]):
            return
        for client in self._clients:
            client.prefer(home.url)
        if self._view.address != home.url:
            self._view.move()

    def _learn(self) -> bool:
        """Take the list that the view has got last; return whether it has changed."""
        source, listed = self._view.servers_from, self._view.servers
        if not listed or source not in self._known.urls():
            return False
        secure = source.startswith("https:")
        members = {self._member(server, secure=secure) for server in listed}
        if members == set(self._known.members):
            return False
        self._known.learn(self._rng.sample(sorted(members, key=str), len(members)))
        log.info("servers_learned", servers=sorted(each.url for each in members if each.url))
        return True

    def _member(self, server: ListedServer, *, secure: bool) -> Member:
        """Choose the URL of a listed server: HTTPS if `secure`, otherwise plain HTTP if it can."""
        urls = (self._usable(each, secure=secure) for each in (server.http, server.https))
        return Member(server.id, next(filter(None, urls), ""))

    def _usable(self, address: str, *, secure: bool) -> str:
        """Return the URL of a listed address; "" if it is invalid, or lacks the TLS that is due."""
        schemes = ("https:",) if secure or self._tls.enabled else ("https:", "http:")
        with contextlib.suppress(ConfigurationError):
            if (url := base_url(address)).startswith(schemes):
                return url
        return ""

    async def _search(self) -> None:
        """Look for a cluster with a leader: among the members, and then behind the seeds."""
        self._postpone_search()
        if await self._confirm(self._known.members):
            return
        if found := await self._search_seeds(self._reach):
            self._known.reached = found
            self._apply()

    async def _confirm(self, members: Iterable[Member]) -> bool:
        """Ask members who they are, and use those that answer; return whether one has a leader."""
        known, epoch = self._known, self._view.epoch

        async def confirm(member: Member) -> bool:
            identity = await self._ask_own(member.url)
            if identity is None or member not in known.members:
                return False
            if identity.id != member.id:
                known.confirmed.discard(member)
                return self._use_successor(identity, member.url)
            known.follow(identity)
            known.confirmed.add(member)
            if identity.knows_leader:
                self._epoch = epoch
            self._apply()
            return identity.knows_leader

        led = any(await asyncio.gather(*(confirm(each) for each in members if each.url)))
        if led and known.is_complete:
            known.reached = []
        self._apply()
        return led

    def _use_successor(self, identity: Identity, url: str) -> bool:
        """Use the server at a member's address if it is of a recovery; return whether it is."""
        known = self._known
        if not (identity.knows_leader and known.is_recovery(identity, self._view.epoch)):
            return False
        known.follow(identity)
        self._reach(url)
        return True

    async def _search_seeds(self, found: Callable[[str], None]) -> list[str]:
        """Return the addresses behind the seeds whose server is of the cluster and knows a leader.

        If there are none, the agent may move to another cluster; see `own_cluster.py`.

        Args:
            found: Called with each of them as soon as it has answered.
        """
        urls: list[str] = []
        asked: list[str] = []

        async def ask(url: str) -> None:
            asked.append(url)
            identity = await self._ask_own(url)
            if identity and identity.knows_leader:
                self._cluster.may_move = False
                self._known.follow(identity)
                urls.append(url)
                found(url)

        async def search(seed: str) -> None:
            await asyncio.gather(*map(ask, await self._addresses(seed)))

        await asyncio.gather(*map(search, self._known.seeds))
        if not urls and (url := next(filter(self._cluster.may_move_to, asked), None)):
            former = self._cluster.id
            self._cluster.move_to(url)
            self._links.drop_all()
            log.warning("cluster_changed", server=url, cluster=self._cluster.id, former=former)
            return [url]
        return urls

    async def _addresses(self, seed: str) -> list[str]:
        """Return a seed and a URL for each of its addresses; nothing if DNS gives none in time."""
        parts = urlsplit(seed)
        if parts.hostname is None or parts.port is None:  # a Unix socket
            return [seed]
        try:
            async with asyncio.timeout(ASK_S):
                found = await resolver.look_up(parts.hostname, parts.port)
        except OSError, UnicodeError:
            return []
        hosts = (join_host_port(*address[:2]) for *_, address in found[:ADDRESSES_MAX])
        # The name itself, too: a reverse proxy may need it.
        return list(dict.fromkeys((seed, *(f"{parts.scheme}://{host}" for host in hosts))))

    async def _ask(self, url: str) -> Identity | None:
        """Return the server at a URL; None if nothing answers, or an agent."""
        self._links.dial(url)
        try:
            async with RegistryClient(
                [url], token="", tls=self._tls, tunnel=self._links, clock=self._clock, rng=self._rng
            ) as client:
                response = await client.request("GET", IDENTITY_PATH, deadline_s=ASK_S, repeat_s=0)
            identity: Identity = response.json(Identity)
        except RaftregError as error:
            log.debug("server_not_reached", server=url, error=error.message)
            return None
        return identity

    async def _ask_own(self, url: str) -> Identity | None:
        """Return the server at a URL, as `_ask` does; None also if the agent must not use it."""
        others = self._cluster.others
        before, identity = others.get(url), await self._ask(url)
        if identity is not None:
            return identity if self._admits(url, identity) else None
        if others.get(url) is before:  # the dial has not found the refused server again
            others.pop(url, None)
        return None

    def _admits(self, url: str, identity: Identity) -> bool:
        """Return whether the agent may use a server that has answered. Otherwise stop using it."""
        known, cluster = self._known, self._cluster
        before = set(cluster.others)
        if cluster.observe(url, identity, self._view.epoch):
            return True
        if cluster.others.keys() - before:
            log.warning(
                "other_cluster_refused", server=url, cluster=identity.cluster, own=cluster.id
            )
            self.due_s = 0.0  # a search finds out whether the servers were rebuilt
        known.confirmed = {member for member in known.confirmed if member.url != url}
        self._links.drop(url)
        return False

    async def _ask_member(self, url: str) -> str | None:
        """Return the id of the member with a leader at a URL; "" for another server; see `_ask`."""
        identity, known = await self._ask(url), self._known
        if identity is None:
            return None
        is_member = any(member.id == identity.id for member in known.members)
        serves = is_member and identity.knows_leader and not identity.is_among(known.replaced)
        return identity.id if serves else ""

    def _reach(self, url: str) -> None:
        """Use an address at which a server has just answered."""
        self._known.reached = list(dict.fromkeys((url, *self._known.reached)))[:ADDRESSES_MAX]
        self._apply()

    def _apply(self) -> None:
        """Hand the present URLs to the clients."""
        urls = self.urls
        for client in self._clients:
            client.use(urls)

    async def _keep_saved(self) -> None:
        """Save the list apart from `look`, which a disk that hangs must not stop."""
        while True:
            await self._save_due.wait()
            self._save_due.clear()
            await self._save()

    async def _save(self) -> None:
        """Write the list to disk if it has changed. An error is logged once."""
        known, pacer = self._known, self._links.pacer
        saved = _Saved(self._join, known.members, pacer.spread_s, known.replaced, self._cluster.id)
        if self._path is None or not saved.members or saved == self._saved:
            return
        try:
            await finish_in_thread(write_durably, self._path, msgspec.json.encode(saved))
        except OSError as error:
            if not self._save_failed:
                log.warning("servers_not_saved", path=str(self._path), error=error.strerror)
            self._save_failed = True
        else:
            self._saved, self._save_failed = saved, False

    def _url(self, address: str) -> str:
        return base_url(address, tls=self._tls.enabled)

    def _shuffled(self, urls: frozenset[str]) -> list[str]:
        return self._rng.sample(sorted(urls), len(urls))
