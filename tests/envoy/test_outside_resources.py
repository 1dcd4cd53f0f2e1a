"""Envoy's clusters for outside services."""

from typing import Any

import pytest

from raftreg.core.config.intentions import Intention
from raftreg.mesh.outside import Outside, OutsideTls
from raftreg_agent.mesh.xds.resources.build import Kind
from tests.envoy.configs import at, config, entry
from tests.envoy.test_resources import made

PAY = "pay.default.default.dc1"


def cluster(outside: Outside, protocol: str = "http") -> dict[str, Any]:
    defaults = entry("service-defaults", "pay", Protocol=protocol)
    given = config(
        defaults, upstreams={"pay": 1}, endpoints={"pay": [at(2)]}, outside={PAY: outside}
    )
    (found,) = made(given).by_kind[Kind.CLUSTER].values()
    return found


def test_other_tls_is_another_cluster() -> None:
    settings = [None, OutsideTls(name="a.example"), OutsideTls(name="a.example", ca_file="/ca")]
    assert len({cluster(Outside(tls=each))["name"] for each in settings}) == 3


def test_connections_have_an_age() -> None:
    (options,) = cluster(Outside())["typed_extension_protocol_options"].values()
    assert options["common_http_protocol_options"]["max_connection_duration"] == "60s"


@pytest.mark.parametrize(("protocol", "count"), [("http", 1), ("tcp", 0)])
def test_permissions_need_http(protocol: str, count: int) -> None:
    rule = Intention(source="web", destination="pay", permissions=({"Action": "allow"},))
    found = cluster(Outside(intentions=(rule,)), protocol)
    assert len(found["load_assignment"]["endpoints"]) == count
