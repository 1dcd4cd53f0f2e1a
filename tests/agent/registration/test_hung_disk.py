"""An agent whose disk hangs goes on answering, and says what is wrong."""

import threading

from raftreg.model import Status
from raftreg_agent.registration import store
from tests.agent.registration.test_limits import REGISTER, put
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running


async def test_changes_take_effect_and_are_written_later(tmp_path, monkeypatch):
    works, write = threading.Event(), store._write_group
    web = {"Name": "web", "Check": {"CheckID": "c", "TTL": "1h"}}
    async with registry() as found, running(agent_of(found, data_dir=str(tmp_path))) as app:
        with monkeypatch.context() as patch:
            patch.setattr(store, "_write_group", lambda *given: works.wait() and write(*given))
            patch.setattr(store, "WRITE_S", 0.05)
            try:
                for request in ((REGISTER, web), ("/v1/agent/check/pass/c",)):
                    status, text = await put(app.http_address, *request)
                    assert (status, "the disk does not answer" in text) == (500, True)
                assert found.machine.state.catalog.check("n1", "c").status is Status.PASSING
                assert "does not answer" in str(list(app.local.host.persistence.problems()))
            finally:
                works.set()
        assert await put(app.http_address, "/v1/agent/check/warn/c") == (200, "")
    assert [each.service.id for each in store.Store(tmp_path).open().services] == ["web"]
