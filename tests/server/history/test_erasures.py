"""An erasure removes the values that it names and no others, however late a server learns of it."""

from random import Random

import pytest

from raftreg.core.history import erasures, rules
from raftreg.core.history.ages import VALUES_MS
from raftreg.core.history.rules import HistoryConfigure, HistoryErase
from raftreg.runtime.slices import Busy
from raftreg.server.history import exchange, recorder
from raftreg.server.history.file import WITHHELD
from tests.server.history.rig import KEYS, blocked, delete_tree, key_command, on_disk, put
from tests.server.history.test_files import exchange_all, server
from tests.support.properties import examples

WRITES = put("app/db/0", b"hunter2"), put("prod/config", b"precious"), delete_tree("")
BURST = [HistoryErase(key=f"app/db/{number}", recurse=False) for number in range(600)]


async def stored(each, directory):
    await each.content()
    return [value for value in (b"hunter2", b"precious") if value in on_disk(directory)]


@pytest.mark.parametrize("case", ["written", "queued", "queue overflows"])
async def test_a_burst_of_erasures_leaves_other_keys_alone(tmp_path, monkeypatch, case):
    async with server(tmp_path) as one:
        one.apply(*WRITES * (case != "queued"))
        async with blocked(one.recorder):
            if case == "queue overflows":
                monkeypatch.setattr(recorder, "QUEUE_BYTES_MAX", 4096)
            one.apply(*WRITES * (case == "queued"), *BURST)
        assert await stored(one, tmp_path) == [b"precious"]
        assert not one.recorder.coverage().failure


@pytest.mark.parametrize("burst", [BURST[:1], BURST], ids=["listed", "unlisted"])
async def test_a_replay_records_all_values_but_the_erased_ones(tmp_path, burst):
    async with server(tmp_path) as crashed:
        crashed.apply(*WRITES, *burst, is_recorded=False)
    async with server(tmp_path) as replaying:
        replaying.apply(*WRITES)
        assert await stored(replaying, tmp_path) == []
        replaying.apply(*burst)
        assert await stored(replaying, tmp_path) == [b"precious"]


async def test_an_absent_server_passes_no_value_on_until_it_knows_the_erased_keys(tmp_path):
    async with server(tmp_path / "leader") as leader, server(tmp_path / "new") as new:
        leader.apply(*WRITES, *BURST)
        new.machine.restore(leader.machine.snapshot())
        async with server(tmp_path / "absent") as absent:
            absent.apply(*WRITES)
            with pytest.raises(Busy, match="yet to apply erasures"):
                await exchange_all(absent, new)
            absent.machine.restore(leader.machine.snapshot())
        async with server(tmp_path / "absent") as absent:
            await exchange_all(absent, new)
            assert absent.recorder.coverage().failure == WITHHELD
            assert await stored(new, tmp_path / "new") == []
            absent.machine.restore(leader.machine.snapshot())
            await exchange_all(absent, leader)
            await exchange_all(absent, new)
            for each, name in ((absent, "absent"), (new, "new")):
                assert await stored(each, tmp_path / name) == [b"precious"]
                assert not each.recorder.coverage().failure


async def test_values_from_a_server_that_lags_are_erased_on_arrival(tmp_path):
    async with server(tmp_path / "a") as lagging, server(tmp_path / "b") as new:
        lagging.apply(*WRITES)
        new.apply(*WRITES, BURST[0], is_recorded=False)
        await exchange_all(lagging, new)
        assert await stored(new, tmp_path / "b") == [b"precious"]


@pytest.mark.parametrize("end", ["expiry", "erasure of all"])
async def test_values_are_withheld_while_no_server_knows_the_erasures(
    api, tmp_path, monkeypatch, end
):
    monkeypatch.setattr(rules, "ERASURES_MAX", 2)
    monkeypatch.setattr(erasures, "BACKLOG_BYTES_MAX", 0)
    *_, index = [(await api.server.write(each)).index for each in WRITES]
    async with blocked(api.server.history):
        for each in BURST[:4]:
            await api.server.write(each)
    *_, later = [(await api.server.write(put("new", each))).index for each in (b"1", b"2")]
    for path in (f"history/undo/{index}", f"kv/app/db/0?at={index - 1}"):
        status, text, _ = await api.ask("GET", f"/v1/{path}")
        assert (status, WITHHELD in text) == (429, True)
    assert (await api.json("GET", f"/v1/history/undo/{later}"))["Keys"][0]["Value"]
    assert (await api.json("GET", "/v1/history/status"))["Problem"] == WITHHELD
    assert b"precious" in on_disk(tmp_path / "history")

    if end == "expiry":
        api.advance(VALUES_MS / 1000 + 1)
    else:
        await api.server.write(HistoryErase(key="", recurse=True))
    await api.server.history.run(bool)
    assert not api.server.history.coverage().failure
    assert b"hunter2" not in on_disk(tmp_path / "history")


def command(rng):
    erase = HistoryErase(key=rng.choice(KEYS), recurse=rng.random() < 0.2)
    switch = HistoryConfigure(keeps_values=rng.random() < 0.8)
    return rng.choices((key_command(rng), erase, switch), (6, 4, 1))[0]


async def values(each):
    return {record.place: row for record, row in (await each.content())[1] if row}


@pytest.mark.parametrize("seed", range(examples(8)))
async def test_a_server_with_absences_ends_with_the_values_of_the_others(
    tmp_path, monkeypatch, seed
):
    monkeypatch.setattr(rules, "ERASURES_MAX", 1)
    monkeypatch.setattr(exchange, "PARCEL_BYTES", 600)
    rng = Random(seed)
    async with server(tmp_path / "a") as flaky, server(tmp_path / "b") as steady:
        for _ in range(10):
            log = [command(rng) for _ in range(8)]
            steady.apply(*log)
            flaky.apply(*log, is_recorded=rng.random() < 0.5)
            missed = await flaky.recorder.run(lambda of: of.files["keys"].head.missed_index)
            shown = {place for place in await values(flaky) if place[0] >= missed}
            assert shown <= (await values(steady)).keys()
            if rng.random() < 0.4:
                await exchange_all(flaky, steady)
                assert await values(flaky) == await values(steady)
                assert not flaky.recorder.coverage().failure
