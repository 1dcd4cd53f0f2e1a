"""Return to the start: 40 days after things were deleted, no process holds anything of them.

All names of a round have a mark, which must then be gone from memory, and so from snapshots and
metrics. A table by random ids has no mark, but grows in each round.
"""

import asyncio
from contextlib import AsyncExitStack
from itertools import pairwise

import pytest

from raftreg.caches import Cache
from raftreg.core.apply import DECLARATIONS
from raftreg.raft.api import Role
from raftreg.server import machine
from tests.ageing.heap import census
from tests.ageing.lives import LIVES, look_up
from tests.ageing.programs import Programs
from tests.ageing.site import DAY_S, running_site

pytestmark = pytest.mark.system

MARK = "bygone"
OF_A_ROUND = rf"{MARK}-\d"
NAMES = 3
#: Requests in flight also change lengths, so further rounds confirm a growth.
ROUNDS_MAX = 6
STREAMS = {"/v1/agent/monitor", "/v1/agent/metrics/stream"}
#: The places that keep the past on purpose, with their limits.
LIMITED = {
    "State.config_history": "32 MiB",
    "State.events": "256 events of 12 KiB",
    "State.invitations": "1,000 rows, so that a refusal names its cause",
    "State.lock_delays": "1,024 keys besides the present ones; not in snapshots",
    "State.history": "256 erasures of keys, and as many of services and hosts",
    "_Pending._rules": "the same",
    "Folder.rules": "the same",
    "Evidence._erasures": "the same",
    "HttpMeter._counts": "a series for each route and status",
    "Table._db": "128 prepared statements",
    "AddressPool._failed_at": "a time for each server",
    "AppliedRequests._proposers": "see raftreg/raft/dedup.py",
    "AppliedRequests._owners": "an index of these",
    "AppliedRequests._owned": "an index of these",
    "ViewFeed._ring": "after ten minutes, the size of the catalog",
    "AuthorityRoutes._trusted": "as many hosts as there are tokens",
    "Evidence._blamed": "1,000 values, for the cause of a problem",
    "MissedNames._answered": "1,000 names, likewise",
    "MissedServices._gone": "1,000 names, likewise",
    "Principals.accepted": "1,000 hashes, likewise",
    "report_uses.locals": "the tokens of its last 60 periods, or 50,000",
    "Batch._encoded": "the last changes that each server has sent",
    "_Shared._made": "the last responses",
    "raftreg.tls.reloading._shared": "one entry for each process of the site",
    "RetainedLog.entries": "96 MiB",
    "RetainedLog._lsns": "a number for each of these entries",
}
#: The commands that no life needs, by reason.
NOT_IN_A_LIFE = {
    "they replace one row": "AclBootstrap AclConfigure AuthoritySet HistoryConfigure RestoreChunk",
    "they only update or delete": "AbsentForget AbsentSuspend HostPoliciesTrim LoginUse "
    "VersionsTrim",
    "they need another cluster": "DatacenterAdd DatacenterGrant DatacenterRefresh DatacenterRemove "
    "KeysCopy RequestClaim SharedKeysSet",
}


async def one_round(site, programs, paths, number):
    """Create, use and delete each kind of thing under new names, and let 40 days pass."""

    async def live(name):
        async with AsyncExitStack() as stack:
            for life in LIVES:
                await stack.enter_async_context(life(site, programs, name))
            await look_up(site, [each for each in paths if "{" in each or name[-1] == "0"], name)
            await asyncio.sleep(4)  # for the reports of sidecars and hosts
        await look_up(site, (), name)

    async with asyncio.TaskGroup() as tasks:
        for each in range(NAMES):
            tasks.create_task(live(f"{MARK}-{number}-{each}"))
    await site.skip(0, 60, 700, *[10 * DAY_S] * 4)
    await site.skip(*[590] * 3, 1000)  # some duties wait until a leader has run for ten minutes
    await programs.until_served("api")
    await asyncio.sleep(5)
    return census(OF_A_ROUND, LIMITED)


def of_several_rounds(found):
    """Return the places with names of several rounds. A variable may keep its last value."""
    return {place for place, marks in found.marks.items() if len(marks) > 1}


def growing(rounds):
    """Return the lengths of the places that have gained an item for each name in each round."""
    lengths = {place: [each.items[place] for each in rounds] for place in rounds[-1].items}
    return {
        place: series
        for place, series in lengths.items()
        if all(after - before >= NAMES for before, after in pairwise(series))
    }


def test_the_census_finds_tables_that_it_does_not_know():
    owner = type("Owner", (), {"__module__": "planted"})()
    owner.by_name, owner.by_id, owner.listed, rounds = {}, {"nested": []}, [], []
    owner.cache = Cache("never swept", 1000)
    for name in (f"{MARK}-0", f"{MARK}-1"):
        owner.last = owner.by_name[name] = name
        owner.listed.append(name)
        owner.cache.put(name.encode(), 0)
        owner.by_id["nested"] += range(NAMES)
        rounds.append(census(OF_A_ROUND, ["Owner.listed"], ("planted",)))
    assert of_several_rounds(rounds[1]) == {"Owner.by_name", "cache never swept"}
    assert growing(rounds)["Owner.by_id"] == [1 + NAMES, 1 + 2 * NAMES]


@pytest.mark.timeout(900)
async def test_nothing_stays_of_deleted_things(tmp_path_factory, virtual_time, monkeypatch):
    unused, apply = {kind.__name__ for kind in DECLARATIONS}, machine.apply

    def noting(state, command, *arguments, **options):
        unused.discard(type(command).__name__)
        return apply(state, command, *arguments, **options)

    monkeypatch.setattr(machine, "apply", noting)
    directory = tmp_path_factory.mktemp("site")
    async with running_site(directory, virtual_time, monkeypatch) as site:
        programs = Programs(site, directory / "engine")
        await programs.start()
        routes = (await site("GET openapi.json"))["paths"]
        paths = [path for path, it in routes.items() if "get" in it and path not in STREAMS]
        leader = site.with_role(Role.LEADER).replica
        term, rounds = leader.status().term, []
        while len(rounds) < 2 or (growing(rounds) and len(rounds) < ROUNDS_MAX):
            rounds.append(await one_round(site, programs, paths, len(rounds)))
            assert of_several_rounds(rounds[-1]) == set()
        assert leader.status().term == term
    assert growing(rounds) == {}
    assert unused <= set(" ".join(NOT_IN_A_LIFE.values()).split()), "each command needs a life"
