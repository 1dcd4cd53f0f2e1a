"""A missing grant is named before the failover is needed."""

import re
import sys
from pathlib import Path

from tests.server.access_rig import MANAGEMENT
from tests.server.mesh.test_reach import sidecar
from tests.support.shell import Shell
from tests.support.waiting import eventually

RESOLVER = {"Kind": "service-resolver", "Name": "api", "Failover": {"*": {"Datacenters": ["east"]}}}


async def test_a_failover_without_a_grant(pair, tmp_path):
    west, east = pair

    async def problems():
        return (await west.admin("GET", "/v1/problems?subject=service api"))["Problems"]

    await west.add("n1", "", Service=sidecar("api"))
    await east.add("n1", "", Service=sidecar("api"))
    await east.admin("PUT", "/v1/datacenter/west", {"Services": ["db-*"]})
    await eventually(lambda: west.of(east).copy.granted)
    fact = "The failover of api can't work: east does not grant api to west."
    batch = {"Operations": [{"Write": RESOLVER}]}
    tried = await west.admin("PUT", "/v1/mesh/config?dry-run&warnings", batch)
    assert ([each[: len(fact)] for each in tried["Warnings"]], tried["Harms"]) == ([fact], [])
    await west.admin("PUT", "/v1/config", RESOLVER)
    assert [(each["Fact"], each["Warning"]) for each in await problems()] == [(fact, True)]

    await west.add("n2", "", Service=sidecar("web", "api.service.east"))
    found = (await problems())[0]
    assert found["Fact"] == "Calls from web to api fail: east does not grant api to west."
    environment = {
        "PATH": f"{Path(sys.executable).parent}:/bin:/usr/bin",
        "RAFTREG_HTTP_ADDR": east.url,
        "RAFTREG_HTTP_TOKEN": MANAGEMENT,
    }
    await Shell(tmp_path, environment).run(re.findall("`(.+)`", found["Remedy"])[0])
    await eventually(lambda: set(west.of(east).copy.granted) == {"db-*", "api"})
    assert await problems() == []
