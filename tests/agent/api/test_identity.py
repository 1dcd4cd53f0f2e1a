"""`/v1/agent/self` and `/v1/agent/members`, as programs written for Consul read them."""

import pytest

from raftreg.config import AgentSettings
from raftreg.model import Node
from raftreg.version import CONSUL_API_VERSION, build
from raftreg_agent.api.identity_json import debug_config, member_json, program_stats

NODE = Node(name="a", id="", address="10.0.0.9")


def test_listeners_are_named_as_consul_names_them() -> None:
    """Programs find DNS, the mesh and the port for joining by these fields."""
    told = debug_config(AgentSettings(client="::1", dns_port=8600, bind="10.0.0.9"), NODE)
    assert told["DNSAddrs"] == ["tcp://[::1]:8600", "udp://[::1]:8600"]
    assert told["HTTPAddrs"] == ["tcp://[::1]:8500"]
    assert told["SerfAdvertiseAddrLAN"] == "tcp://10.0.0.9:8301"
    assert told["ConnectEnabled"] is True


@pytest.mark.parametrize("port", [0, -1])
def test_a_listener_that_is_missing_has_port_minus_one(port: int) -> None:
    """As in Consul; 0 would mean any port."""
    told = debug_config(AgentSettings(dns_port=port), NODE)
    assert (told["DNSPort"], told["DNSAddrs"]) == (-1, [])
    assert (told["GRPCPort"], told["GRPCAddrs"]) == (-1, [])


def test_the_version_is_that_of_consuls_api() -> None:
    """Programs compare it with the Consul that they need; ours has a place of its own."""
    stats = program_stats()
    assert debug_config(AgentSettings(), NODE)["Version"] == CONSUL_API_VERSION
    assert stats["build"]["version"] == CONSUL_API_VERSION
    assert stats["raftreg"]["version"] == build()
    tags = member_json(NODE, raft_port=0, alive=True)["Tags"]
    assert tags["build"].split(":")[0] == CONSUL_API_VERSION


def test_ports_of_the_http_api() -> None:
    """-1 means that there is no such listener."""
    told = debug_config(AgentSettings(http_port=-1, https_port=8501), NODE)
    assert (told["HTTPPort"], told["HTTPAddrs"]) == (-1, [])
    assert (told["HTTPSPort"], told["HTTPSAddrs"]) == (8501, ["tcp://127.0.0.1:8501"])
