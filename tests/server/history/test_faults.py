"""A fault of the history fails no write, and every response names what is missing."""

import asyncio
import shutil

from raftreg.server.history import recorder
from tests.server.history.rig import blocked, put, texts
from tests.server.history.test_why import sync, why


async def test_a_blocked_writer_leaves_a_gap_that_responses_name(api, monkeypatch):
    await sync(api, "n1", {"check_id": "http"})
    await api.server.write(put("same"))
    before = (await api.server.write(put("a"))).index
    async with blocked(api.server.recorder):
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
    assert api.server.metrics.get_sample_value("raftreg_history_gaps") == 1


async def test_too_many_queries_are_refused_at_once(api):
    async with asyncio.TaskGroup() as tasks, blocked(api.server.recorder):
        for _ in range(recorder.QUERIES_MAX):
            tasks.create_task(api.server.recorder.run(bool))
        assert (await api.ask("GET", "/v1/history"))[0] == 429


async def test_the_history_leaves_a_full_disk_and_returns(api, tmp_path, monkeypatch):
    await api.server.write(put("before"))
    assert await texts(api)
    usage = shutil.disk_usage(tmp_path)._replace(used=500 << 20, free=1 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    api.advance(1)
    await api.json("PUT", "/v1/kv/during")
    assert (await api.ask("GET", "/v1/history"))[:2] == (
        410,
        "the disk has no room for the history",
    )
    assert not list((tmp_path / "history").iterdir())

    usage = usage._replace(free=500 << 20)
    api.advance(1)
    assert await texts(api) == []
    await api.json("PUT", "/v1/kv/after")
    assert await texts(api) == ["created key after"]
    assert (await api.json("GET", "/v1/history/status"))["BytesMax"] == 100 << 20


async def test_a_server_without_a_leader_says_up_to_when_it_knows(api, monkeypatch):
    await api.server.write(put("a"))
    api.advance(100)
    monkeypatch.setattr(api.replica, "state_age_s", lambda: 30.0)
    assert len((await api.json("GET", "/v1/history?stale"))["Gaps"]) == 1
    for at, is_known in (("40s", True), ("20s", False)):
        _, _, response = await api.ask("GET", f"/v1/kv/a?stale&at={at}")
        assert ("X-Raftreg-History-Gaps" not in response.headers) is is_known
