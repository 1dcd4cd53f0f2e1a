"""Every query gives the same answer on every server, in whatever order its records have arrived."""

from functools import partial
from random import Random

import pytest

from raftreg.core.history.ages import VALUES_MS
from raftreg.core.history.rules import HistoryErase, HistoryEraseCatalog
from raftreg.durations import timestamp
from raftreg.server.history import exchange, past, table, timeline
from raftreg.server.history.past_routes import PastRoutes
from raftreg.server.history.routes import HistoryRoutes
from raftreg.server.history.why_routes import WhyRoutes
from tests.server.history.rig import KEYS, catalog_command, delete_tree, key_command, on_disk, put
from tests.server.history.test_files import exchange_all, server
from tests.support.properties import examples

#: The queries of each handler. `{at}` is an index or a time.
QUERIES = {
    "timeline": (
        *("history?until={at}&limit=7", "history?oldest&since={at}", "history?key=a&since={at}"),
        *("history?prefix=a/&until={at}", "history?service=web&until={at}"),
        "history?node=n1&oldest&since={at}",
    ),
    "wrap": (
        *("kv/a?at={at}", "kv/?recurse&at={at}", "kv/?keys&at={at}"),
        *("health/service/web?sidecars&at={at}", "health/service/db?at={at}"),
    ),
    "undo": ("history/undo/{index}",),
    "why": ("history/why/web", "history/why/db", "history/why/proxy"),
}
NO_QUERIES = {"status", "configure", "erase", "erase_catalog"}


def test_each_handler_has_queries():
    groups = HistoryRoutes, PastRoutes, WhyRoutes
    handlers = {name for group in groups for name in vars(group) if not name.startswith("_")}
    assert handlers == {*QUERIES, *NO_QUERIES}


def command(rng):
    erasures = (
        HistoryErase(key=rng.choice(KEYS), recurse=False),
        HistoryEraseCatalog(kind="service", names=("db",)),
    )
    return rng.choices((key_command(rng), catalog_command(rng), *erasures), (20, 30, 1, 0.3))[0]


async def fill_gaps(api, late, rng):
    """Send a server the records that it lacks, one gap after the other in a random order."""
    own = await late.respond(exchange.Message())
    while own.gaps:
        rng.shuffle(own.gaps)
        respond = partial(exchange.respond, own, api.machine.state.index)
        own = await late.respond(await api.server.history.run(respond))


async def answers(api, moments):
    paths = {
        query.format(index=index, at=at): None
        for index, time in moments
        for at in (index, time)
        for queries in QUERIES.values()
        for query in queries
    }
    return {path: (await api.ask("GET", f"/v1/{path}"))[:2] for path in paths}


@pytest.mark.parametrize("seed", range(examples(8)))
async def test_a_server_that_has_filled_its_gaps_answers_as_the_others(
    api, tmp_path, monkeypatch, seed
):
    monkeypatch.setattr(table, "_BLOCK_RECORDS", 4)
    monkeypatch.setattr(timeline, "WINDOW_RECORDS", 16)
    monkeypatch.setattr(exchange, "PARCEL_BYTES", 400)
    monkeypatch.setattr("tests.server.history.test_files.CLOCK", api.clock)
    rng, moments, log, record = Random(seed), [], [], api.machine.on_apply

    async with server(tmp_path / "late") as late:
        late.machine.restore(api.machine.snapshot())
        api.machine.on_apply = lambda *args: (log.append(args[1]), record(*args))
        for turn in range(10):
            for _ in range(7):
                api.advance(1)
                await api.server.write(command(rng))
                time = timestamp(int(api.clock.wall() * 1000) + 500)
                moments.append((api.machine.state.index, time))
            if turn % 2 == seed % 2:
                late.machine.restore(api.machine.snapshot())
            else:
                for each in log:
                    late.machine.apply(each, 0)
                    late.machine.entry_applied(0)
            log.clear()
            if turn == 9 or rng.random() < 0.2:
                await fill_gaps(api, late, rng)
        moments = rng.sample(moments, 8)
        expected = await answers(api, moments)
        monkeypatch.setattr(api.server.history, "run", late.recorder.run)
        for path, answer in (await answers(api, moments)).items():
            assert answer == expected[path], path


async def test_an_undo_sees_later_writes_after_its_gap_was_filled(tmp_path, monkeypatch):
    monkeypatch.setattr(table, "_BLOCK_RECORDS", 4)
    async with server(tmp_path / "a") as a, server(tmp_path / "b") as b:
        for each in (a, b):
            each.apply(put("k", b"0"))
            each.apply(put("k", b"1"), is_recorded=each is b)
            index = each.machine.state.index
            each.apply(put("k", b"2"), *(put(f"x{n}") for n in range(9)))
            await each.content()
        await exchange_all(a, b)

        def later(folder):
            return past.undone_since(folder.files["keys"].table, ["k"], index, index + 10)

        assert await a.recorder.run(later) == await b.recorder.run(later) == {"k": None}


async def test_a_copy_of_a_value_expires_with_its_original(api, tmp_path, monkeypatch):
    await api.server.write(put("k", b"hunter2"))
    await api.server.write(delete_tree(""))
    await api.server.history.run(bool)
    api.advance(VALUES_MS / 1000 - 100)
    await api.server.write(put("later"))
    async with server(tmp_path / "new") as new:
        monkeypatch.setattr(new.recorder, "_cluster_ms", api.replica.cluster_time_ms)
        new.machine.restore(api.machine.snapshot())
        await fill_gaps(api, new, Random(0))
        assert b"hunter2" in on_disk(tmp_path / "new")
        api.advance(200)
        await new.content()
        assert b"hunter2" not in on_disk(tmp_path / "new")
