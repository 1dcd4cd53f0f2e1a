"""An experiment aims at an instance with calls, and does not pass if it hits none."""

import pytest

from raftreg.mesh.stats.instance_calls import InstanceRow
from tests.server.chaos.test_chaos import HOSTS, PATH, stage

pytestmark = pytest.mark.usefixtures("virtual_time")

__all__ = ["stage"]


def called(stage, key, errors=0):
    """Let all calls go to one instance."""
    row = InstanceRow(service="api", target="t", instance=key, calls=10, errors=errors, busy_us=1)
    stage.instances = [row]


async def result(stage):
    await stage.second(22)
    found = await stage.server.json("GET", f"{PATH}/1")
    return found["Verdict"], found["Reason"], found["Hit"]


async def test_the_instance_whose_sidecar_gets_calls_is_chosen(stage):
    proxy = {"DestinationServiceName": "api", "DestinationServiceID": "api-n3"}
    await stage.server.register("n3", "proxy", Service={"Kind": "connect-proxy", "Proxy": proxy})
    called(stage, "n3/proxy")
    await stage.second(10)
    wanted = {"Service": "api", "Fault": "maintenance"}
    for _ in range(10):
        plan = await stage.server.json("PUT", f"{PATH}?dry-run", json=wanted)
        assert (plan["Instance"], plan["PerSecond"] > 0) == ("api-n3", True)


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("n1/api-n1", ("passed", "", 0)),
        ("n2/api-n2", ("no-effect", "hit no call", 0)),
        ("*", ("passed", "", None)),
        (None, ("passed", "", None)),
    ],
)
async def test_an_instance_must_have_had_calls(stage, key, expected):
    if key:
        called(stage, key)
    await stage.running(Instance="api-n1")
    assert await result(stage) == expected


async def test_calls_that_fail_at_the_instance_are_hits(stage):
    called(stage, "n1/api-n1")
    await stage.running(Instance="api-n1")
    called(stage, "n1/api-n1", errors=3)
    await stage.second()
    called(stage, "n2/api-n2", errors=1)
    assert await result(stage) == ("passed", "", 3)


@pytest.mark.parametrize(
    ("hits", "expected"),
    [
        (["1", 17], ("passed", "", 17)),
        (["1", 0], ("no-effect", "hit no call", 0)),
        (["another", 5], ("passed", "", None)),
    ],
)
async def test_the_sidecar_tells_what_it_has_hit(stage, hits, expected):
    stage.agreed = {h: {"Faults": ["errors"], "Able": {f"api-{h}": ["errors"]}} for h in HOSTS}
    await stage.running(Instance="api-n1", Fault="errors")
    stage.agreed["n1"]["Hits"] = {"api-n1": hits}
    assert await result(stage) == expected
