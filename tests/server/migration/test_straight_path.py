"""A cluster that shares no keys with Consul runs none of the migration's code."""

import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftreg.runtime.clock import SystemClock
from tests.server.conftest import running


@contextmanager
def called_folders():
    """Yield the names of the folders whose functions this thread calls."""
    files = set()

    def note(frame, event, _):
        if event == "call":
            files.add(frame.f_code.co_filename)

    folders = set()
    sys.setprofile(note)
    try:
        yield folders
    finally:
        sys.setprofile(None)
        folders.update(Path(each).parent.name for each in files - {__file__})


@pytest.mark.parametrize("fast_path", [True, False])
async def test_keys_sessions_and_transactions_pass_no_code_of_the_migration(fast_path):
    async with running(SystemClock(), fast_path=fast_path) as api:
        with called_folders() as folders:
            await api.register("s1")
            made = await api.json("PUT", "/v1/session/create", json={"NodeChecks": []})
            assert await api.json("PUT", f"/v1/kv/a?acquire={made['ID']}", data=b"1")
            for verb in ("set", "get"):
                await api.json("PUT", "/v1/txn", json=[{"KV": {"Verb": verb, "Key": "b"}}])
            for path in ("kv/a", "kv/?recurse", "session/list"):
                assert await api.json("GET", f"/v1/{path}")
            assert await api.json("PUT", f"/v1/session/destroy/{made['ID']}")
            assert await api.json("DELETE", "/v1/kv/a")
    assert {"kv", "sessions", "txn"} <= folders
    assert "migration" not in folders
