"""Wraps methods of servers and agents, to show renewals and views to the rules."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from raftreg.server.expiry.leases import Leases
from raftreg.server.expiry.renewals import Batch, RenewalResponse
from raftreg_agent.lease import LeaseKeeper
from raftreg_agent.view import CatalogView, Frame
from tests.sim.states import Rare

if TYPE_CHECKING:
    from tests.sim.whole.world import WholeWorld

#: A class, the name of a method, and its replacement.
Tap = tuple[type, str, Any]


def of_leases(world: WholeWorld) -> Iterator[Tap]:
    """Record each renewal that a host or a leader takes for confirmed."""
    witness, of_host, of_leader = world.witness, LeaseKeeper.renew, Leases.renew

    async def renew_host(keeper: LeaseKeeper, *, revives: bool = True) -> str:
        sent_at, word = world.timeline.now, await of_host(keeper, revives=revives)
        if word != "unknown":  # there is no such host yet, and no lease
            witness.leases.renewed(world.process().name, sent_at)
        return word

    async def renew_batch(leases: Leases, batch: Batch) -> RenewalResponse:
        began, names = world.timeline.now, [node.name for node in batch.nodes]
        witness.leases.heard_at |= dict.fromkeys((*names, *batch.sessions), began)
        response = await of_leader(leases, batch)
        with witness:
            witness.invariants.reads.check_confirmed("a renewal", began)
            for session, is_renewed in response.sessions.items():
                if is_renewed and session not in response.undecided:
                    witness.leases.renewed(session, began)
        return response

    yield LeaseKeeper, "renew", renew_host
    yield Leases, "renew", renew_batch


def of_views(world: WholeWorld) -> Iterator[Tap]:
    """Check a view whenever its index moves, and at each heartbeat."""
    witness, real = world.witness, CatalogView._take

    def take(view: CatalogView, frame: Frame, address: str) -> None:
        name, before = world.process().name, view.catalog.index
        real(view, frame, address)
        if frame.kind == "beat" or view.catalog.index != before:
            with witness:
                witness.history.check(name, view, before, world.timeline.now)
        elif before and frame.kind in {"resume", "reset"}:
            witness.reached(
                Rare.VIEW_RESUMED if frame.kind == "resume" else Rare.VIEW_REPLACED, name
            )

    yield CatalogView, "_take", take
