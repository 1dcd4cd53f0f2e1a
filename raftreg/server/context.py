"""The parts of a server that all its subjects share."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from aiohttp import web

from raftreg.config import ServerSettings
from raftreg.config.exposure import default_token_is_local
from raftreg.core.access.principals import Principal
from raftreg.core.access.records import hash_secret
from raftreg.core.access.rights import EVERYTHING
from raftreg.core.datacenters.directory import directory_of
from raftreg.core.identity import identity_of
from raftreg.http.access.authorizer import Authorizer
from raftreg.http.error_responses import OtherDatacenter
from raftreg.http.metrics.meter import HttpMeter
from raftreg.http.overload.signs import OverloadSigns
from raftreg.http.reads.delta_streams import DeltaStreams, Followed
from raftreg.http.reads.watch import WatchHub
from raftreg.problems import Problems
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock, new_id
from raftreg.server.access.first_tables import FirstTables
from raftreg.server.cluster.leader_channel import LeaderChannel
from raftreg.server.cluster.leadership import Leadership
from raftreg.server.expiry.renewals import RenewalQueue
from raftreg.server.limits.quota import Quota
from raftreg.server.machine import RegistryMachine
from raftreg.server.reads import Reads
from raftreg.server.upkeep import Upkeep
from raftreg.server.view import ViewFeed
from raftreg.server.writes import Writes

#: The other parts of this process, such as the agent inside a server.
_OWN: Final = Principal(accessor="", description="this server", rights=EVERYTHING)


@dataclass(frozen=True, slots=True)
class Context:
    """The parts of a server that all its subjects share.

    Attributes:
        leader: Sends requests to the leader, whichever server that is.
        leadership: Reports whether this server leads.
        feed: Recent changes of the catalog, for agents and other datacenters.
        own_problems: The problems of this process, which all its parts add to.
        new_id: Makes a random UUID.
    """

    settings: ServerSettings
    authorizer: Authorizer
    replica: ReplicaAPI
    machine: RegistryMachine
    reads: Reads
    writes: Writes
    quota: Quota
    leader: LeaderChannel
    leadership: Leadership
    upkeep: Upkeep
    meter: HttpMeter
    overload: OverloadSigns
    renewals: RenewalQueue
    feed: ViewFeed
    streams: DeltaStreams
    own_problems: Problems
    clock: Clock
    rng: Random
    new_id: Callable[[], str]

    def check_datacenter(self, name: str) -> None:
        """Check the datacenter in a body, before any permission. Raises `OtherDatacenter`."""
        if not directory_of(self.machine.state.config).is_own(name, self.settings.datacenter):
            raise OtherDatacenter(name)


@dataclass(frozen=True, slots=True)
class Process:
    """Routes, tokens and directories from a server's process. The defaults suit a server alone.

    Attributes:
        routes: More routes for the same application: those of the agent inside the server.
        own_token: Secret by which other parts of this process may do everything; "" for none.
        default_token: Returns the secret for requests without a token; "" for none. Call
            `Authorizer.default_token_changed` after each change.
        recovery: Returns the principal of the recovery token of this process; None for others.
        renew_certificates: Makes the ports use changed CAs; None if they have none.
        history_dir: Directory for the history of changes; None for no history.
        copies_dir: Directory for the catalogs of other datacenters; None keeps them in memory.
        undo_dir: Directory for the states before restores; None: they are not saved.
        problems: The problems of this process.
    """

    routes: Iterable[web.RouteDef] = ()
    own_token: str = ""
    default_token: Callable[[], str] = lambda: ""
    recovery: Callable[[str], Principal | None] = lambda _: None
    renew_certificates: Callable[[], Awaitable[None]] | None = None
    history_dir: Path | None = None
    copies_dir: Path | None = None
    undo_dir: Path | None = None
    problems: Problems = field(default_factory=Problems)


def new_context(
    settings: ServerSettings,
    replica: ReplicaAPI,
    machine: RegistryMachine,
    clock: Clock,
    rng: Random,
    process: Process,
) -> Context:
    """Build the shared parts on top of a replica that has not started yet."""

    def epoch() -> str:
        return identity_of(machine.state)

    http = settings.http
    hub, quota = WatchHub(http.watchers_max), Quota(machine, settings.quota_bytes)
    reads = Reads(
        replica,
        machine,
        hub,
        clock,
        rng,
        datacenter=settings.datacenter,
        timeout_s=http.read_timeout_s,
    )
    leader, leadership = LeaderChannel(replica), Leadership(replica, machine, clock.monotonic)
    overload = OverloadSigns(clock.monotonic)
    followed = Followed(hub=hub, ready=reads.ready, epoch=epoch, newest=lambda: machine.state.index)
    return Context(
        settings=settings,
        authorizer=_authorizer(settings, machine, reads, leadership, clock, process),
        replica=replica,
        machine=machine,
        reads=reads,
        writes=Writes(replica, machine, http.write_timeout_s, quota, clock),
        quota=quota,
        leader=leader,
        leadership=leadership,
        upkeep=Upkeep(replica, machine, clock),
        meter=HttpMeter(clock.monotonic),
        overload=overload,
        renewals=RenewalQueue(leader, overload, settings.node),
        feed=ViewFeed(machine, epoch=epoch),
        streams=DeltaStreams(followed, http.watchers_max),
        own_problems=process.problems,
        clock=clock,
        rng=rng,
        new_id=partial(new_id, rng),
    )


def _authorizer(
    settings: ServerSettings,
    machine: RegistryMachine,
    reads: Reads,
    leadership: Leadership,
    clock: Clock,
    process: Process,
) -> Authorizer:
    tables = FirstTables(settings.acl, machine, reads.read_index)
    own_hash = hash_secret(process.own_token) if process.own_token else b""

    def own_principal(secret: str) -> Principal | None:
        return _OWN if own_hash and hash_secret(secret) == own_hash else process.recovery(secret)

    return Authorizer(
        lambda: machine.state.acl,
        settings.datacenter,
        tables.confirm,
        lambda: int(clock.wall() * 1000),
        process.default_token,
        settings.node,
        own_principal,
        lags=lambda: not leadership.is_certain(),
        awaits_tables=tables.are_awaited,
        is_closed=tables.is_closed,
        default_is_local=default_token_is_local(settings),
    )
