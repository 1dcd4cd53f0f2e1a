"""The contact of a server with one other datacenter.

A poll every second does all small jobs: it dates the copy, confirms reads, measures the round trip,
keeps a connection open at a server with a leader, and brings changed addresses and CAs.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

import structlog

from raftreg.client import RegistryClient
from raftreg.client.options import ParamValue
from raftreg.client.retry import base_url
from raftreg.client.tls import ClientTls
from raftreg.core.datacenters.directory import DOWN_S
from raftreg.core.datacenters.records import Datacenter, DatacenterRefresh, Profile, Terms
from raftreg.core.datacenters.writes import domain_refusal
from raftreg.core.history.origin import Actor
from raftreg.errors import ConfigurationError, Conflict, InvalidRequest, RaftregError
from raftreg.http.error_responses import NoPathToDatacenter
from raftreg.http.reads.source_age import Wait
from raftreg.remote.forwarding.current_server import Moved
from raftreg.remote.view.saved_view import SavedView
from raftreg.runtime.background import keep_running, logged_errors
from raftreg.server.context import Context
from raftreg.server.datacenters import protocol
from raftreg.server.datacenters.anchors import constrained
from raftreg.server.datacenters.catalog_copy import CONFIRMED, PAUSE_S_MAX, CatalogCopy
from raftreg.server.datacenters.outages import NO_LEADER
from raftreg.server.datacenters.own_profile import OwnProfile
from raftreg.server.datacenters.protocol import Polled, reason_of, tls_for

POLL_EVERY_S = 1.0
POLL_DEADLINE_S: Final = 5.0

_log = structlog.get_logger(__name__)


class Remote:
    """Another datacenter, as this server sees it.

    Args:
        row: Its row; see `use`.
        context: The parts of the server.
        own: The profile of this datacenter.
        rng: Source of jitter.

    Attributes:
        client: Client for its servers. Each request needs `params`.
        rtt_s: Smoothed time of a poll; None while polls fail.
        announced: Unverified addresses from its own polls, if they are new.
        is_ignored: It has answered that it follows another cluster as this datacenter.
        waits: Blocking queries at its servers.
        in_flight: Number of forwarded requests.
        buffered_bytes: Size of their incomplete responses.
    """

    def __init__(self, row: Datacenter, context: Context, own: OwnProfile, rng: Random) -> None:
        self.row, self.name = row, row.name
        self._context, self._own, self._rng = context, own, rng
        self._now = context.clock.monotonic
        self._tls = tls_for(row.profile.cas, row.profile.server_name)
        self.client = self._client(row.profile.addresses)
        settings, clock = context.settings, context.clock
        self.copy = CatalogCopy(self.name, self.client, self.params, settings, clock, rng)
        self.rtt_s: float | None = None
        self.announced: tuple[str, ...] = ()
        self.is_ignored = False
        self.waits: dict[Wait, None] = {}
        self.in_flight = self.buffered_bytes = 0
        self._saved: SavedView | None = None
        self._wanted = asyncio.Event()
        self._polled = Polled()
        self._answered_s, self._answered_by, self._failure = self._now(), "", ""
        self._led_s = self._answered_s  # of the last answer that a leader had confirmed

    @property
    def reason(self) -> str:
        """The likely cause of an old copy."""
        return self._failure or self.copy.problem or "its catalog is being copied"

    @property
    def is_paused(self) -> bool:
        """True after a recovery of this cluster, until an operator resumes the join."""
        return self.row.id in self._own.lineage().paused

    @property
    def is_silent(self) -> bool:
        """True if polls have failed for `DOWN_S`."""
        return self.rtt_s is None and self._now() - self._answered_s >= DOWN_S

    def silence(self) -> NoPathToDatacenter:
        """Return the error of requests while it `is_silent`."""
        text = f"no server answered for {self._now() - self._answered_s:.0f}s ({self.reason})"
        return NoPathToDatacenter(self.name, text)

    def params(self) -> dict[str, ParamValue]:
        """Return the query of all requests. Raises `NoPathToDatacenter` while it `is_paused`."""
        name = self.row.terms.name
        if self.is_paused:
            raise NoPathToDatacenter(self.name, protocol.paused_text(name))
        cluster = self._own.lineage().id
        return {protocol.FROM: name, protocol.SINCE: self.row.index, protocol.CLUSTER: cluster}

    def use(self, row: Datacenter) -> None:
        """Apply a changed row of the same join."""
        old, self.row = self.row.profile, row
        if row.profile != old:
            self._tls = tls_for(row.profile.cas, row.profile.server_name)
            self.client.use(self._urls(row.profile.addresses))
            self.copy.move()

    async def confirm(self, timeout_s: float) -> bool:
        """Wait until the copy has all changes from before the call; False after the timeout."""
        began_s = self._now()
        self._wanted.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.copy.fresh_at_s < began_s:
                    await self.copy.hub.wait([CONFIRMED], timeout_s)
        return self.copy.fresh_at_s >= began_s

    def end(self, error: RaftregError) -> None:
        """End all waiting requests, for good."""
        self.copy.hub.close(error)
        self._end_waits(error)

    async def save(self) -> None:
        """Write the copy to disk now."""
        if self._saved is not None:
            await self._saved.save()

    async def run(self, directory: Path | None) -> None:
        """Keep the contact, and the copy in a directory, until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for run in (self._poll_always, self._watch, self._keep_profile):
                    tasks.create_task(keep_running("datacenters", run))
                if directory is not None:
                    with logged_errors("datacenters"):
                        self._saved = await self._restore(directory)
                        for run in (self._saved.run, self._save_when_down):
                            tasks.create_task(keep_running("datacenters", run))
                await keep_running("datacenters", self.copy.run)
        finally:
            await self.client.close()

    async def _restore(self, directory: Path) -> SavedView:
        await asyncio.to_thread(directory.mkdir, 0o700, parents=True, exist_ok=True)
        saved = SavedView(directory, self.copy, self._context.clock)
        await saved.load_access()
        await saved.load_catalog()
        return saved

    async def _save_when_down(self) -> None:
        """Save the last content before a cut: a large copy is otherwise saved only rarely."""
        while True:
            await asyncio.sleep(DOWN_S / 2)
            if self.copy.is_down and self.rtt_s is None:
                await self.save()

    async def _poll_always(self) -> None:
        while True:
            self._wanted.clear()
            try:
                await self._poll()
            except RaftregError as error:
                paused = self.is_paused and protocol.paused_text(self.row.terms.name)
                self.rtt_s, self._failure = None, paused or reason_of(error)
                await asyncio.sleep(POLL_EVERY_S / 4)
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_EVERY_S):
                    await self._wanted.wait()

    async def _poll(self) -> None:
        asked_s = self._now()
        self._polled, address = await self._ask(self.client)
        self._answered_s = self._now()
        # Handshakes and retries make single polls slow, so the time rises only gradually.
        took_s = self._answered_s - asked_s
        self.rtt_s = min(took_s, 1.1 * (self.rtt_s or took_s))
        if not self._polled.epoch:
            self._failure = NO_LEADER
            self.client.distrust(address)
            return
        self._led_s, self.is_ignored = self._answered_s, self._polled.ignored
        if self.is_ignored:
            self._failure = protocol.ignored_text(self.row.terms.name)
            return
        self.copy.take_terms(self._polled.services, self._polled.serving)
        self.copy.polled(asked_s, self._polled.epoch, self._polled.newest)
        if address != self._answered_by:
            self._end_waits(Moved("another server is current"))
        self._answered_by, self._failure = address, ""

    async def _ask(self, client: RegistryClient) -> tuple[Polled, str]:
        """Send a poll; return its response, and the URL of the server."""
        own = list(self._own.addresses(self.row.terms))
        response = await client.request(
            "GET",
            protocol.POLL_PATH,
            params=self.params() | {"digest": protocol.digest(self.row.profile), "address": own},
            deadline_s=POLL_DEADLINE_S,
            body_bytes_max=protocol.MESSAGE_BYTES_MAX,
        )
        return response.json(Polled), response.address

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(POLL_EVERY_S / 4)
            self.copy.look()
            if self.is_silent:
                self._end_waits(self.silence())

    def _end_waits(self, error: RaftregError) -> None:
        for wait in self.waits:
            wait.end(error)

    async def _keep_profile(self) -> None:
        """Write changes of the profile. Each reaches all agents, so a series of them is slowed."""
        pause_s = POLL_EVERY_S
        while True:
            await asyncio.sleep(pause_s)
            polled = self._polled if self._polled.profile else await self._ask_announced()
            self._polled = Polled()
            if polled.profile is None or polled.profile == self.row.profile:
                pause_s = max(pause_s / 2, POLL_EVERY_S)
                continue
            pause_s = min(3 * pause_s, PAUSE_S_MAX)
            try:
                await self._write(polled.profile, polled.index)
            except RaftregError as error:
                _log.warning("datacenter_not_updated", remote=self.name, reason=reason_of(error))

    async def _ask_announced(self) -> Polled:
        """Poll the announced addresses. Only a server of the known CA gets the request.

        Another cluster is followed only if the known one has had no leader for `DOWN_S`.
        """
        addresses, self.announced = self.announced, ()
        if addresses and addresses != self.row.profile.addresses:
            with suppress(RaftregError):
                async with self._client(addresses) as client:
                    polled, _ = await self._ask(client)
                is_same = polled.profile and polled.profile.lineage == self.row.profile.lineage
                if is_same or self._now() - self._led_s >= DOWN_S:
                    return polled
        return Polled()

    async def _write(self, profile: Profile, index: int) -> None:
        row, old = self.row, self.row.profile
        if profile.name != row.name:
            raise InvalidRequest(f"it calls itself {profile.name}")
        trusted = checked_trust(profile, row.terms, self._context)
        if (profile.trust_domain, profile.roots) == (old.trust_domain, old.roots):
            trusted = row.trusted
        command = DatacenterRefresh(id=row.id, profile=profile, index=index, trusted=trusted)
        await self._context.writes.propose(command, Actor(cause=f"datacenter {row.name}"))

    def _urls(self, addresses: Sequence[str]) -> list[str]:
        return [base_url(each, tls=self._tls.enabled) for each in addresses]

    def _client(self, addresses: Sequence[str]) -> RegistryClient:
        return RegistryClient(
            self._urls(addresses),
            token=self.row.secret.value,
            tls=ClientTls(enabled=False, context=lambda: self._tls.context()),  # noqa: PLW0108
            connect_timeout_s=protocol.CONNECT_S,
            clock=self._context.clock,
            rng=self._rng,
        )


def checked_trust(profile: Profile, terms: Terms, context: Context) -> str:
    """Check that a profile can be used, and return `Datacenter.trusted` for it.

    Raises:
        Conflict, InvalidRequest: It can't.
    """
    if not profile.cas and not terms.insecure:
        raise Conflict(f"{profile.name} has no HTTPS: both sides need --insecure")
    try:
        tls_for(profile.cas, profile.server_name)
        for address in profile.addresses or ("",):
            base_url(address)
    except ConfigurationError as error:
        raise InvalidRequest(f"{profile.name} has invalid addresses or CAs: {error}") from error
    state = context.machine.state
    if refused := domain_refusal(state, profile):
        raise Conflict(refused.message)
    in_use = [row.trusted for row in state.datacenters.values() if row.name != profile.name]
    in_use += [root.certificate for root in state.connect.roots]
    return constrained(profile.roots, profile.trust_domain, context.clock.wall(), in_use)
