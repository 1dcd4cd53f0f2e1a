"""A check that nobody runs is a problem, which names the setting."""

import re

import msgspec
import pytest

from raftreg.config import ServerSettings
from raftreg.server.catalog.idle_checks import idle_checks

EXTERNAL = {"external-node": "true"}
CHECK = {"Name": "port", "ServiceID": "db", "Status": "passing", "Definition": {"TCP": ":5432"}}


def found(api, *, enabled):
    state = api.machine.state
    return list(filter(None, idle_checks(state.catalog, state.config, enabled=enabled)))


async def test_the_printed_setting_ends_the_problem(api):
    await api.register("rds", "db", NodeMeta=EXTERNAL, Check=CHECK | {"Output": "long ago"})
    (row,) = (await api.json("GET", "/v1/problems?subject=service db"))["Problems"]
    assert row["Fact"].endswith("db on rds, so it stays passing: external_checks.enabled is off.")
    settings = msgspec.toml.decode(re.findall("`(.*?)`", row["Remedy"])[0], type=ServerSettings)
    assert found(api, enabled=settings.external_checks.enabled) == []
    await api.register("monitor", "consul-esm")
    assert found(api, enabled=False) == []


@pytest.mark.parametrize(("meta", "words"), [(EXTERNAL, "no server has taken"), ({}, "NodeMeta")])
async def test_a_check_without_output_is_listed_after_its_interval(api, meta, words):
    await api.register("rds", "db", NodeMeta=meta, Check=CHECK)
    (problem,) = found(api, enabled=True)
    assert (words in str(problem), problem.after_s) == (True, 50)


async def test_the_check_of_an_outside_service_needs_no_setting(api):
    await api.register("external-db", "db", NodeMeta=EXTERNAL, Check=CHECK | {"Output": "open"})
    assert "`raftreg external add db URL`" in found(api, enabled=False)[0].remedy
    entry = {"Kind": "terminating-gateway", "Name": "external", "Services": [{"Name": "db"}]}
    await api.json("PUT", "/v1/config", json=entry)
    assert found(api, enabled=False) == []
    await api.register("external-db", "db", NodeMeta=EXTERNAL, Check=CHECK)
    (problem,) = found(api, enabled=False)
    assert ("external_checks.checks_max" in problem.fact, problem.after_s) == (True, 50)


async def test_a_status_that_a_client_writes_needs_no_runner(api):
    await api.register("rds", "db", NodeMeta=EXTERNAL, Check=CHECK | {"Definition": {}})
    assert found(api, enabled=False) == []
