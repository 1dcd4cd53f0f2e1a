"""Restrictions without effect: new entries are refused, and stored ones are problems."""

import json

import pytest

from raftreg.core.commands import ConfigSet
from raftreg.errors import ConfigurationError
from raftreg.model import ConfigEntry
from raftreg.runtime.clock import SystemClock
from tests.server.conftest import running
from tests.support.waiting import eventually

BODY = {"EnvoyExtensions": [{"Name": "builtin/ext-authz", "Required": True}]}
KEY = {"Kind": "service-defaults", "Name": "api"}


async def test_a_stored_entry_is_a_problem_until_it_is_written_without_the_field(api):
    async def facts():
        found = (await api.json("GET", "/v1/problems"))["Problems"]
        return [each["Fact"] for each in found if each["Code"] == "restriction_ignored"]

    async def is_mended():
        return not await facts()

    batch = {"Operations": [{"Write": KEY | BODY}]}
    for path, body in (("/v1/config", KEY | BODY), ("/v1/mesh/config", batch)):
        status, text, _ = await api.ask("PUT", path, json=body)
        assert (status, "EnvoyExtensions has no effect" in text) == (400, True)
    await api.server.write(ConfigSet(entry=ConfigEntry(kind=KEY["Kind"], name="api", body=BODY)))
    await eventually(facts)
    assert "EnvoyExtensions" in (await facts())[0]
    await api.json("PUT", "/v1/config", json=KEY)
    await eventually(is_mended)


async def test_such_a_first_entry_stops_the_start(tmp_path):
    (tmp_path / "api.json").write_text(json.dumps(KEY | BODY))
    with pytest.raises(ConfigurationError, match=r"api\.json.*EnvoyExtensions"):
        async with running(SystemClock(), config_entries_dir=str(tmp_path)):
            pass
