"""Wraps methods of servers and agents, to show renewals and views to the rules."""

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any

from raftreg.core.changes import Topic
from raftreg.http.reads.watch import WatchHub
from raftreg.remote.view.catalog_view import CatalogView, Frame
from raftreg.server.datacenters.catalog_copy import CatalogCopy
from raftreg.server.expiry.leases import Leases
from raftreg.server.expiry.renewals import Batch, RenewalResponse
from raftreg_agent.expiry.lease import LeaseKeeper
from tests.sim.states import Rare

if TYPE_CHECKING:
    from tests.sim.whole.world import WholeWorld

#: A class, the name of a method, and its replacement.
Tap = tuple[type, str, Any]
_STATES = {"resume": Rare.VIEW_RESUMED, "reset": Rare.VIEW_REPLACED}


def of_leases(world: WholeWorld) -> Iterator[Tap]:
    """Record each renewal that a host or a leader takes for confirmed."""
    of_host, of_leader = LeaseKeeper.renew, Leases.renew

    async def renew_host(keeper: LeaseKeeper, *, revives: bool = True) -> str:
        sent_at, word = world.timeline.now, await of_host(keeper, revives=revives)
        if word != "unknown":  # there is no such host yet, and no lease
            world.process().witness.leases.renewed(world.process().name, sent_at)
        return word

    async def renew_batch(leases: Leases, batch: Batch) -> RenewalResponse:
        witness = world.process().witness
        began, names = world.timeline.now, [node.name for node in batch.nodes]
        witness.leases.heard_at |= dict.fromkeys((*names, *batch.sessions), began)
        response = await of_leader(leases, batch)
        with witness:
            _confirmed(world, batch, response, began)
        return response

    yield LeaseKeeper, "renew", renew_host
    yield Leases, "renew", renew_batch


def _confirmed(world: WholeWorld, batch: Batch, response: RenewalResponse, began: float) -> None:
    witness = world.process().witness
    witness.invariants.reads.check_confirmed("a renewal", began)
    for session, is_renewed in response.sessions.items():
        if is_renewed and session not in response.undecided:
            witness.leases.renewed(session, began)
    for node in batch.nodes:
        if node.revives and response.nodes.get(node.name, "unknown") != "unknown":
            witness.leases.revived(node.name, began)


def of_views(world: WholeWorld) -> Iterator[Tap]:
    """Check a view whenever its index moves, and at each heartbeat."""
    witness, real_take, real_publish = world.witness, CatalogView._take, WatchHub.publish
    published: set[Topic] = set()

    def publish(hub: WatchHub, topics: Collection[Topic]) -> None:
        published.update(topics)
        real_publish(hub, topics)

    def take(view: CatalogView, frame: Frame, address: str) -> None:
        name, before = world.process().name, view.catalog.index
        published.clear()
        real_take(view, frame, address)
        if isinstance(view, CatalogCopy):  # `check_datacenters` judges its answers
            return
        if frame.kind == "beat" or view.catalog.index != before:
            with witness:
                witness.history.check(name, view, before, world.timeline.now)
                witness.history.check_woken(name, before, view.catalog.index, published)
        elif before and frame.kind in _STATES:
            witness.reached(_STATES[frame.kind], name)

    yield CatalogView, "_take", take
    yield WatchHub, "publish", publish
