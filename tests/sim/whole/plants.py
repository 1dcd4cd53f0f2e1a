"""Bugs for testing the simulator with whole servers: each one breaks a guarantee."""

from functools import partial
from itertools import count
from typing import Any

import msgspec
import pytest

from raftreg.client.lock import Timing
from raftreg.core.commands import KVVerb
from raftreg.core.expiry.lease import LeaseTable
from raftreg.core.kv import writes as kv
from raftreg.core.sessions import permits
from raftreg.core.snapshots import encoding as snapshot
from raftreg.core.snapshots import restore
from raftreg.core.snapshots.tables import Table
from raftreg.http.reads.source_age import LossDetector
from raftreg.http.reads.watch import WatchHub
from raftreg.raft.network.detours import Detours
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.server.datacenters.catalog_copy import CatalogCopy
from raftreg.server.datacenters.remote import Remote
from raftreg.server.expiry import leases
from raftreg.server.expiry.leases import Leases
from raftreg.server.expiry.renewals import Renewal
from raftreg.server.limits import quota
from raftreg.server.reads import Reads
from raftreg.server.view import ViewFeed
from raftreg_agent.registration import ledger
from raftreg_agent.registration.groups import Group
from tests.sim.chunks import LASTING_DIGIT
from tests.sim.hunt import Bug
from tests.sim.planted import reads_without_echo, requests_repeated
from tests.sim.whole import datacenters
from tests.sim.whole.episodes import Episode, Episodes
from tests.sim.whole.lasting import episode_of, run_lasting_seed
from tests.sim.whole.run import run_whole_seed

#: One in so many is harmed.
_EVERY = 5

Patch = pytest.MonkeyPatch


def session_not_renewed(patch: Patch) -> None:
    """The renewal of a session is confirmed but not stored."""
    real = Leases.extend

    def extend(self: Leases, renewal: Renewal) -> None:
        real(self, msgspec.structs.replace(renewal, sessions=()))

    patch.setattr(Leases, "extend", extend)


def no_term_after_an_election(patch: Patch) -> None:
    """A new leader soon ends the leases that it has received no renewals for."""
    real = LeaseTable.promote

    def promote(self: LeaseTable, terms: Any, now: float) -> None:
        real(self, {name: 0.05 * ttl_s for name, ttl_s in terms.items()}, now)

    patch.setattr(LeaseTable, "promote", promote)


def watchers_not_woken(patch: Patch) -> None:
    """Only every fifth publication notifies the watchers."""
    numbers, real = count(1), WatchHub.publish

    def publish(self: WatchHub, topics: Any) -> None:
        if not next(numbers) % _EVERY:
            real(self, topics)

    patch.setattr(WatchHub, "publish", publish)


def feed_drops_changes(patch: Patch) -> None:
    """The feed of the agents omits every fifth change."""
    numbers, real = count(1), ViewFeed._changed

    def changed(self: ViewFeed, topics: Any, deltas: Any, index: int) -> None:
        if not deltas or next(numbers) % _EVERY:
            real(self, topics, deltas, index)

    patch.setattr(ViewFeed, "_changed", changed)


def view_forgotten(patch: Patch) -> None:
    """An agent deletes its view when its feed ends."""
    real = CatalogView._follow

    async def follow(self: CatalogView) -> None:
        self.catalog, self._epoch = type(self.catalog)(), ""
        await real(self)

    patch.setattr(CatalogView, "_follow", follow)


def blind_cas(patch: Patch) -> None:
    """Check-and-set does not compare the index."""
    patch.setitem(kv._WRITES, KVVerb.CAS, kv._set)


def snapshot_without_sessions(patch: Patch) -> None:
    """A snapshot does not contain the sessions."""
    real = snapshot._encode_tables

    def encode(tables: list[tuple[Table, list[Any]]]) -> Any:
        return real([(t, [] if t is Table.SESSIONS else rows) for t, rows in tables])

    patch.setattr(snapshot, "_encode_tables", encode)


def lock_delay_too_short(patch: Patch) -> None:
    """The lock delay does not cover the time for which a holder trusts its renewal."""
    patch.setattr(Timing, "of", lambda it: Timing(it.ttl_s, it.grace_s, it.lock_delay_s))


def permits_without_delay(patch: Patch) -> None:
    """The permit of an ended session is free at once."""
    patch.setattr(permits, "delay_key", lambda *_: None)


def restore_frees_locks(patch: Patch) -> None:
    """A restore starts no lock delays."""
    patch.setattr(restore, "_delay_locks", lambda *_: None)


def watches_never_fail(patch: Patch) -> None:
    """Queries go on waiting at a host that has lost every current source."""
    patch.setattr(LossDetector, "observe", lambda *_: False)


def empty_server_answers(patch: Patch) -> None:
    """A server that has never caught up answers stale reads."""
    patch.setattr(Reads, "has_data", lambda _: True)


def view_takes_half_an_entry(patch: Patch) -> None:
    """The index of a view moves with the first frame of a log entry."""
    real = CatalogView._take_rows

    def take_rows(self: CatalogView, frame: Any) -> None:
        real(self, frame)
        self._apply_entry()

    patch.setattr(CatalogView, "_take_rows", take_rows)


def instance_stored_alone(patch: Patch) -> None:
    """After the refusal of an instance with its checks, the agent sends the instance alone."""

    def alone(node: Any, own: Any, held: Any, **_: Any) -> Any:
        return ledger.difference(node, Group(own.service, {}), held, ())

    patch.setattr(ledger, "health_only", alone)


def keys_crowd_out_sessions(patch: Patch) -> None:
    """The quota keeps no reserve."""
    patch.setattr(quota, "RESERVE_SHARE", 0)


def no_detours(patch: Patch) -> None:
    """A server has only one path to the leader."""
    patch.setattr(Detours, "_on_tick", lambda _: None)


def leases_never_end(patch: Patch) -> None:
    """A new leader keeps only the leases that are renewed in its term."""
    real = LeaseTable.promote
    patch.setattr(LeaseTable, "promote", lambda self, _terms, now: real(self, {}, now))


def expiries_repeated(patch: Patch) -> None:
    """An expiry whose commit is slow is proposed again and again."""
    patch.setattr(leases, "EXPIRY_TIMEOUT_S", 0.5)


def beats_date_the_copy(patch: Patch) -> None:
    """A beat of another datacenter counts as new, however long it has waited in the link."""
    patch.setattr(CatalogCopy, "_take_age", CatalogView._take_age)


def silence_unnoticed(patch: Patch) -> None:
    """Requests are forwarded to a datacenter that has long been silent."""
    patch.setattr(Remote, "is_silent", False)


def _across(fault: str) -> tuple[Any, list[int]]:
    seeds = [seed for seed in datacenters.SEEDS[:24] if datacenters.fault_of(seed) == fault]
    return datacenters.run_datacenters_seed, seeds


def _under(workload: str, *faults: str) -> tuple[Any, range]:
    return partial(run_whole_seed, seconds=10.0, workload=workload, faults=faults), range(40)


def _during(*episodes: Episode) -> tuple[Any, list[int]]:
    """Return the runs with some lasting faults. Their storm is short, to save time."""
    seeds = [seed for seed in range(LASTING_DIGIT, 3000, 10) if episode_of(seed) in episodes]
    return partial(run_lasting_seed, seconds=2.0), seeds


BUGS = (
    Bug(session_not_renewed, "the lease of", *_under("lock")),
    Bug(no_term_after_an_election, "the lease of", *_under("catalog")),
    Bug(watchers_not_woken, "watch: ", *_under("watch")),
    Bug(feed_drops_changes, "watch: ", *_under("watch")),
    Bug(view_forgotten, "answers: ", *_under("answers")),
    Bug(blind_cas, "unique: ", *_under("unique")),
    Bug(snapshot_without_sessions, "[Ss]napshot", *_under("lock")),
    Bug(reads_without_echo, "no majority has confirmed", *_under("register")),
    Bug(requests_repeated, "once: ", *_under("once", "kill_leader", "resets", "slow_links")),
    Bug(lock_delay_too_short, "under a limit", *_during(Episodes.dead_agent, Episodes.cut_agent)),
    Bug(permits_without_delay, "limit of 2", *_during(Episodes.dead_agent, Episodes.cut_agent)),
    Bug(restore_frees_locks, "lock of .* gives True", *_during(Episodes.restore)),
    Bug(watches_never_fail, "misses a change", *_during(Episodes.cut_server)),
    Bug(empty_server_answers, "nothing exists", *_during(Episodes.empty_server)),
    Bug(view_takes_half_an_entry, "differs at index", *_during(Episodes.slow_disks)),
    Bug(instance_stored_alone, "without its failed check", *_during(Episodes.full_store)),
    Bug(keys_crowd_out_sessions, "gives 507", *_during(Episodes.full_store)),
    Bug(no_detours, "declared dead", *_during(Episodes.cut_path)),
    Bug(expiries_repeated, "the lease of", *_during(Episodes.slow_disks)),
    Bug(leases_never_end, "has not ended", *_during(Episodes.dead_server)),
    Bug(beats_date_the_copy, "states the age", *_across("backlog")),
    Bug(silence_unnoticed, "east is silent", *_across("cut")),
)
