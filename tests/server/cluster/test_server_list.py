"""The list of servers that agents follow."""

from types import SimpleNamespace

import pytest

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.model import Node, ServiceInstance
from raftreg.raft.api import Server
from raftreg.schema.servers import HTTP_META, HTTPS_META, ListedServer
from raftreg.server.cluster.server_list import listed_servers


@pytest.mark.parametrize(
    ("node", "registered", "raft", "listed"),
    [
        ("10.0.0.1", "10.0.0.1", "10.0.0.1", "10.0.0.1"),
        ("10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.2"),  # moved, and not registered anew yet
        ("fd00::1", "[fd00::1]", "[fd00::2]", "[fd00::2]"),
        ("10.0.0.1", "10.0.0.11", "10.0.0.1", "10.0.0.11"),  # its API is on another interface
        ("10.0.0.1", "10.0.0.1", "127.0.0.1", "10.0.0.1"),
    ],
)
def test_a_server_is_listed_at_its_present_address(node, registered, raft, listed):
    catalog = Catalog()
    meta = {HTTP_META: f"{registered}:80", HTTPS_META: f"https://{registered}:443"}
    catalog.put_node(Node(name="s1", address=node), 1, Changes())
    catalog.put_service(
        ServiceInstance(node="s1", id="consul", name="consul", meta=meta), 1, Changes()
    )
    servers = (
        Server(id="a", name="s1", address=f"{raft}:1"),
        Server(id="b", name="s2", address=""),
    )
    assert listed_servers(SimpleNamespace(servers=servers), catalog) == [
        ListedServer("a", f"{listed}:80", f"https://{listed}:443"),
        ListedServer("b"),
    ]
