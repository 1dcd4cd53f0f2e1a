"""A fault of the history fails no write, and every response names what is missing."""

import asyncio
import shutil
import threading

import pytest

from raftreg.runtime.clock import ManualClock
from raftreg.server.history import recorder
from tests.server.conftest import running
from tests.server.history.rig import blocked, delete_tree, on_disk, put, texts
from tests.server.history.test_why import sync, why


async def test_a_blocked_writer_leaves_a_gap_that_responses_name(api, monkeypatch):
    await sync(api, "n1", {"check_id": "http"})
    await api.server.write(put("same"))
    before = (await api.server.write(put("a"))).index
    async with blocked(api.server.history):
        with monkeypatch.context() as patch:
            patch.setattr(recorder, "QUEUE_BYTES_MAX", 4096)
            patch.setattr(recorder, "QUERY_S", 0.01)
            await api.server.write(put("a", b"lost"))
            await sync(api, "n1", {"check_id": "http", "output": "again"})
            for number in range(50):
                assert await api.json("PUT", "/v1/kv/a", data=str(number))
            assert (await why(api))["n1"][0] == "out"
            assert (await api.ask("GET", "/v1/history"))[0] == 429
            api.advance(11)
            assert "waited for its disk" in (await api.json("GET", "/v1/history/status"))["Problem"]

    for query in ("", "oldest", "key=same", f"since={before}&until={before + 1}"):
        (gap,) = (await api.json("GET", f"/v1/history?{query}"))["Gaps"]
        assert gap["AfterIndex"] == before
    for query in (f"until={before}", f"since={gap['LastIndex']}"):
        assert (await api.json("GET", f"/v1/history?{query}"))["Gaps"] == []
    named = f"{gap['FromTime']}/{gap['ToTime']}"
    for path, expected in (("kv/a", named), ("health/service/web", named), ("kv/same", None)):
        _, _, response = await api.ask("GET", f"/v1/{path}?at={before}")
        assert response.headers.get("X-Raftreg-History-Gaps") == expected
    assert (await api.ask("GET", f"/v1/history/undo/{before + 1}"))[0] == 410
    assert ('check "http": again', None, None) in (await why(api))["n1"]
    assert api.server.parts.registry.get_sample_value("raftreg_history_gaps") == 1


async def test_too_many_queries_are_refused_at_once(api):
    async with asyncio.TaskGroup() as tasks, blocked(api.server.history):
        for _ in range(recorder.QUERIES_MAX):
            tasks.create_task(api.server.history.run(bool))
        assert (await api.ask("GET", "/v1/history"))[0] == 429


@pytest.mark.parametrize(("free_mib", "status"), [(1, 410), (12, 410), (17, 200)])
async def test_a_lack_of_disk_space_loses_nothing(api, tmp_path, monkeypatch, free_mib, status):
    for number in range(50):
        await api.server.write(put("large", b"%d" % number * 250_000))
    old = (await api.server.write(put("key", b"precious"))).index
    before = await texts(api, "prefix=")
    with monkeypatch.context() as patch:
        usage = shutil.disk_usage(tmp_path)._replace(used=50 << 20, free=free_mib << 20)
        patch.setattr(shutil, "disk_usage", lambda _: usage)
        api.advance(1)
        await api.json("DELETE", "/v1/kv/key")
        assert (await api.ask("GET", "/v1/history"))[0] == status
        assert "has no room" in (await api.json("GET", "/v1/history/status"))["Problem"]
    api.advance(1)
    assert await texts(api, "prefix=") == [*before, "deleted key key"]
    assert await api.json("GET", f"/v1/kv/key?raw&at={old}") == "precious"
    assert not api.server.history.coverage().failure


async def test_a_clock_that_is_ahead_for_a_while_loses_nothing(api):
    old = (await api.server.write(put("key", b"precious"))).index
    await api.server.write(put("key", b"second"))
    api.clock.jump_wall(40 * 86_400)
    api.advance(100)
    assert len(await texts(api, "key=key")) == 2
    api.clock.jump_wall(-40 * 86_400)
    assert await api.json("GET", f"/v1/kv/key?raw&at={old}") == "precious"


async def test_a_record_from_a_wrong_clock_delays_no_expiry(api, tmp_path):
    api.clock.jump_wall(40 * 86_400)
    await api.server.write(put("key", b"hunter2"))
    await api.server.write(delete_tree(""))
    api.clock.jump_wall(-40 * 86_400)
    for hours, is_kept in ((71.9, True), (0.2, False)):
        api.advance(hours * 3600)
        await api.server.history.run(bool)
        assert (b"hunter2" in on_disk(tmp_path / "history")) is is_kept


async def test_no_value_is_shown_after_72_hours_of_downtime(api):
    old = (await api.server.write(put("key", b"hunter2"))).index
    await api.server.write(delete_tree(""))
    api.clock.jump_wall(73 * 3600)
    assert (await api.ask("GET", f"/v1/kv/key?at={old}"))[0] == 410


async def test_a_server_without_a_leader_says_up_to_when_it_knows(api, monkeypatch):
    await api.server.write(put("a"))
    api.advance(100)
    monkeypatch.setattr(api.replica, "state_age_s", lambda: 30.0)
    assert len((await api.json("GET", "/v1/history?stale"))["Gaps"]) == 1
    for at, is_known in (("40s", True), ("20s", False)):
        _, _, response = await api.ask("GET", f"/v1/kv/a?stale&at={at}")
        assert ("X-Raftreg-History-Gaps" not in response.headers) is is_known


async def test_a_history_that_has_not_opened_its_files_is_not_called_off(tmp_path, monkeypatch):
    released, catch_up = threading.Event(), recorder.Recorder._catch_up
    monkeypatch.setattr(
        recorder.Recorder, "_catch_up", lambda *each: released.wait() and catch_up(*each)
    )
    async with running(ManualClock(), tmp_path / "history") as api:
        try:
            await api.server.write(put("a"))
            with monkeypatch.context() as patch:
                patch.setattr(recorder, "QUERY_S", 0.01)
                assert (await api.json("GET", "/v1/history/status"))["BytesMax"]
        finally:
            released.set()
        assert (await api.json("GET", "/v1/history/status"))["BeginTime"]
