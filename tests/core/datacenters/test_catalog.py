"""Rows from another datacenter."""

import msgspec
import pytest

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.core.datacenters.catalog import RemoteCatalog
from raftreg.core.view.delta import encode_row
from raftreg.errors import TooLarge
from raftreg.model import Check, Node, ServiceInstance

NODE = ("node", "n", "", 1, {"name": "n", "address": "10.0.0.1"})


def instance(node="n", **fields):
    return "service", node, "a", 2, {"node": node, "id": "a", "name": "api", **fields}


def steps(catalog, rows, publish=len):
    return catalog.receive(msgspec.Raw(msgspec.msgpack.encode(rows)), "east", 1 << 28, publish)


@pytest.mark.parametrize(
    ("rows", "text"),
    [
        ([0] * 70_000, "65,535 rows"),
        ([instance(meta={"a": "x" * 800_000})], "a row has more than"),
        ([instance(tags=["x"] * 1025)], "too many tags"),
        ([instance(port="80")], "Expected `int`"),
        ([instance(id="b")], "another key"),
        ([instance("missing")], "out of order"),
        ([("node", "n", "", 3, None)], "out of order"),
        ({}, "Expected `array`"),
    ],
)
def test_a_bad_frame_is_refused_and_changes_nothing(rows, text):
    catalog = RemoteCatalog()
    list(steps(catalog, [NODE, instance()]))
    before = list(catalog.rows()), catalog.size_bytes
    with pytest.raises((TooLarge, msgspec.DecodeError), match=text):
        list(steps(catalog, rows))
    assert (list(catalog.rows()), catalog.size_bytes) == before


def test_a_large_command_takes_steps_and_is_published_whole():
    source, copy, added, removed = Catalog(), RemoteCatalog(), Changes(), Changes()
    source.put_node(Node(name="n", address="10.0.0.1"), 5, added)
    for name in map(str, range(500)):
        source.put_service(ServiceInstance(node="n", id=name, name=name, tags=("t",)), 5, added)
        source.put_check(Check(node="n", check_id=name, service_id=name), 5, added)
    source.put_check(Check(node="n", check_id="own"), 5, added)
    source.delete_node("n", 6, removed)
    for changes, count in ((added, 500), (removed, 0)):
        topics, counts = [], set()
        for _ in steps(copy, list(map(encode_row, changes.deltas)), topics.extend):
            counts.add(copy.instance_count)
            assert not topics or copy.instance_count == count
        assert (set(topics), len(counts) > 100) == (set(changes.topics), True)
    assert copy.size_bytes == 0


def test_an_instance_at_the_address_of_its_node_follows_its_wan_address():
    catalog, own = RemoteCatalog(), {"wan": {"address": "192.0.2.9", "port": 443}}

    def node(wan):
        return *NODE[:4], NODE[4] | {"tagged_addresses": {"wan": wan}}

    for rows, address in (
        ([node("192.0.2.1"), instance(address="10.0.0.1")], "192.0.2.1"),
        ([NODE], "10.0.0.1"),
        ([node("192.0.2.2")], "192.0.2.2"),
        ([instance(address="10.5.5.5")], "10.5.5.5"),
        ([instance(tagged_addresses=own), NODE], "192.0.2.9"),
    ):
        list(steps(catalog, rows))
        assert catalog.service("n", "a").address == address
