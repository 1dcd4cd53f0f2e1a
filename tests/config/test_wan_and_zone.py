"""The address for other datacenters and the zone, from the settings to the row of the node."""

import pytest

from raftreg import config
from raftreg.config import ServerSettings
from raftreg.errors import ConfigurationError
from raftreg_agent.registration.own_rows import node_row

LAN = "10.77.0.5"


def node_of(directory, text, **flags):
    """Return the node of a server with a file of Consul, and the warnings."""
    (directory / "consul.hcl").write_text(text)
    flags |= {"data_dir": "/data", "bind": LAN, "config_dir": str(directory)}
    warnings = []
    settings = config.load(
        ServerSettings, flags=flags, env={"RAFTREG_ACL_OPEN": "true"}, warn=warnings.append
    )
    return node_row(settings.agent(), ""), warnings


@pytest.mark.parametrize(
    ("text", "tag", "wan"),
    [
        ("", "wan_ipv4", LAN),
        ('advertise_addr_wan = ""', "wan_ipv4", LAN),
        ('advertise_addr_wan = "{{ GetInterfaceIP `eth1` }}"', "wan_ipv4", "192.168.1.5"),
        ('advertise_addr_wan = "fd::1"\nadvertise_addr_wan_ipv4 = "10.0.0.1"', "wan_ipv6", "fd::1"),
    ],
)
def test_the_tagged_address_wan(tmp_path, text, tag, wan):
    node, warnings = node_of(tmp_path, text)
    assert node.tagged_addresses == {"lan": LAN, "lan_ipv4": LAN, "wan": wan, tag: wan}
    assert (node.address, warnings) == (LAN, [])


@pytest.mark.parametrize("value", ["0.0.0.0", "[::]", "10.0.0.1:8302", "10.0.0.1 10.0.0.2"])
def test_an_unusable_wan_address_is_refused(tmp_path, value):
    with pytest.raises(ConfigurationError, match="--advertise-wan"):
        node_of(tmp_path, "", advertise_wan=value)


def test_locality_is_the_default_of_the_zone(tmp_path):
    text = 'locality { region = "eu"\n zone = "a" }\nnode_meta { rack = "7" }'
    node, (warning,) = node_of(tmp_path, text)
    assert (node.meta["zone"], node.meta["rack"]) == ("a", "7")
    assert warning.endswith("without effect: locality.region")
    assert node_of(tmp_path, text, node_meta={"zone": "b"})[0].meta["zone"] == "b"
