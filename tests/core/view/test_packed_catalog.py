"""A packed catalog answers as `Catalog` does, and keeps few rows unpacked."""

from random import Random

import msgspec
import pytest

from raftreg.core.catalog import sidecars
from raftreg.core.catalog.addresses import canonical
from raftreg.core.catalog.frozen import frozen
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.core.view import packed_catalog, packed_table
from raftreg.core.view.delta import decode_deltas
from raftreg.core.view.packed_catalog import PackedCatalog
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.remote.view.catalog_view import Frame
from raftreg.remote.view.packed_frames import packed_frames, restore_frame
from tests.support.views import encode_deltas

NODES = ("n1", "N1", "n2")
NODE_IDS = ("", "id-1", "ID-2")
SERVICES = ("web", "Web", "api", "db")
IDS = tuple("abcdeA")
ADDRESSES = ("10.0.0.1", "10.0.0.2", "fd00::1", "FD00:0::1")
TAGS = ((), ("",), ("v1",), ("v1", "v2"), ("x" * 5000,))
TOPICS = (
    *((k, n) for k in ("service", "checks", "connect", "connect-checks") for n in SERVICES),
    *((kind, name) for kind in ("node", "node-checks") for name in NODES + NODE_IDS),
    *((kind, "") for kind in ("nodes", "services", "instances", "check-state")),
    *(("check-state", status.value) for status in Status),
)


def write(server: Catalog, rng: Random) -> bytes:
    """Make a few random changes at one index, and return their deltas."""
    changes, pick = Changes(), rng.choice
    at = (server.index + 1, changes)
    for _ in range(rng.randint(1, 3)):
        node, row_id, kind = pick(NODES), pick(IDS), rng.random()
        if node not in server.nodes or kind < 0.03:
            server.put_node(Node(name=node, id=pick(NODE_IDS), address=pick(ADDRESSES)), *at)
        elif kind < 0.4:
            proxy = {"DestinationServiceName": pick(SERVICES), "DestinationServiceID": pick(IDS)}
            more = pick(
                ({}, {"kind": "connect-proxy", "proxy": proxy}, {"connect": {"Native": True}})
            )
            more |= {"tags": pick(TAGS), "address": pick(("", *ADDRESSES))}
            server.put_service(
                ServiceInstance(node=node, id=row_id, name=pick(SERVICES), **more), *at
            )
        elif kind < 0.8:
            owner = pick(["", *(row.id for row in server.services_of(node))])
            status = pick(list(Status))
            server.put_check(
                Check(node=node, check_id=row_id, service_id=owner, status=status), *at
            )
        elif kind < 0.96:
            pick((server.delete_service, server.delete_check))(node, row_id, *at)
        else:
            server.delete_node(node, *at)
    server.commit(changes, at[0])
    return encode_deltas(changes.deltas)


def ordered(instances):
    return sorted(instances, key=lambda row: (row.node, row.id))


def answers(catalog: Catalog) -> dict:
    """Return the results of all reads."""
    every = ordered(catalog.scan_services())
    found = {topic: catalog.last_change([topic]) for topic in TOPICS}
    found["all"] = every, set(catalog.service_names()), set(catalog.connected_names())
    for status in (None, *Status):
        found[status] = list(filter(None, catalog.scan_checks(status)))
    for name in SERVICES:
        rows = catalog.instances(name), catalog.connected(name)
        assert ordered(catalog.iter_instances(name)) == rows[0]
        found[name] = rows, catalog.tags_of(name), sidecars.health_service(catalog, name)
    for node in NODES:
        found[node] = catalog.find_node(node), catalog.services_of(node), catalog.checks_of(node)
        reads = catalog.service, catalog.check, catalog.checks_of_instance
        found |= {(node, each): [read(node, each) for read in reads] for each in ("", *IDS)}
    for address in map(canonical, ADDRESSES):
        there = [row for row in every if canonical(row.address) == address]
        assert ordered(catalog.instances_at(address, 99)) == there
    return found


def lookups(catalog: Catalog) -> list:
    return [sidecars.scan_health(catalog, name, (), False, ()) for name in SERVICES]


def restored(catalog: PackedCatalog) -> PackedCatalog:
    found = PackedCatalog(catalog.index)
    for data in packed_frames(catalog):
        restore_frame(found, msgspec.msgpack.decode(data[4:], type=Frame).entries)
    return found


@pytest.mark.parametrize("seed", range(4))
def test_reads_topics_and_indexes_equal_those_of_a_catalog(seed, monkeypatch):
    """Also in copies, forks and after a restart. Odd seeds reach all limits, and hashes collide."""
    if seed % 2:
        monkeypatch.setattr(packed_table, "PAGE_ROWS", 2)
        monkeypatch.setattr(packed_table, "DICTIONARIES_MAX", 2)
        monkeypatch.setattr(packed_table, "CACHE_BYTES_MAX", 5000)
        monkeypatch.setattr(packed_table, "_hash", lambda column, _: chr(column))
        monkeypatch.setattr(packed_catalog, "AT_ONCE_MAX", 1)
    rng, server, plain, packed = Random(seed), Catalog(), Catalog(), PackedCatalog()
    for _ in range(4):
        kept, scan, before = frozen(packed), packed.scan_checks(None), answers(plain)
        begun, expected = lookups(packed), lookups(plain)
        for number in range(20):
            if number == 10:
                original, packed, at_fork = packed, packed.fork(), answers(plain)
            deltas = write(server, rng)
            topics = [set(each.apply_deltas(decode_deltas(deltas))) for each in (packed, plain)]
            assert topics[0] == topics[1]
            assert answers(packed) == answers(plain)
        assert [list(filter(None, each)) for each in begun] == expected
        assert answers(kept) == before
        assert answers(original) == at_fork
        assert list(filter(None, scan)) == before[None]
        packed, plain = restored(packed), Catalog(plain.index)
        plain.apply_deltas(server.rows())


@pytest.fixture
def large() -> PackedCatalog:
    """A service with 500 instances on as many nodes."""
    server, found = Catalog(), PackedCatalog()
    names = [f"n{number}" for number in range(500)]
    server.load(
        (Node(name=name, address="") for name in names),
        (ServiceInstance(node=name, id="a", name="web") for name in names),
        (Check(node=name, check_id="c", service_id="a") for name in names),
    )
    found.apply_deltas(server.rows())
    return found


def test_the_removal_of_a_node_unpacks_each_of_its_rows_once(monkeypatch):
    server, packed, changes = Catalog(), PackedCatalog(), Changes()
    server.load(
        [Node(name="n1", address="")],
        (ServiceInstance(node="n1", id=str(n), name="web") for n in range(100)),
        (Check(node="n1", check_id=str(n), service_id=str(n)) for n in range(100)),
    )
    packed.apply_deltas(server.rows())
    server.delete_node("n1", 1, changes)
    real, unpacked = packed_table.PackedTable._unpack, []
    monkeypatch.setattr(
        packed_table.PackedTable, "_unpack", lambda *row: unpacked.append(row) or real(*row)
    )
    packed.apply_deltas(changes.deltas)
    assert len(unpacked) == 200
    assert answers(packed)["all"] == ([], set(), set())
    assert packed.packed_instances.dictionaries == packed.packed_checks.dictionaries == []


def test_only_lookups_fill_the_cache_and_only_to_its_limit(large, monkeypatch):
    monkeypatch.setattr(packed_table, "CACHE_BYTES_MAX", 20_000)
    assert not large.packed_instances._cache
    large.packed_instances.clear_cache()  # with the new limit
    assert large.instance_count == 500
    assert len(large.all_services()) == len(large.all_checks()) == 500
    assert len(frozen(large).instances("web")) == 500
    assert not large.packed_instances._cache
    assert not large.packed_checks._cache
    assert len(large.instances("web")) == 500
    assert 0 < len(large.packed_instances._cache) < 50


def test_a_lookup_in_steps_fills_the_cache(large, monkeypatch):
    assert len(list(lookups(large)[0])) > 1000
    monkeypatch.delattr(packed_table.PackedTable, "_unpack")
    assert len(sidecars.health_service(large, "web").value) == 500


@pytest.mark.parametrize("others", [0, 40])
def test_a_saved_catalog_has_nothing_of_a_former_row(others):
    """The first row of a service is the dictionary of the others."""
    server, packed = Catalog(), PackedCatalog()

    def put(row_id, **meta):
        at = (server.index + 1, changes := Changes())
        server.put_node(Node(name="n1", address=""), *at)
        server.put_service(ServiceInstance(node="n1", id=row_id, name="web", meta=meta), *at)
        server.commit(changes, at[0])
        packed.apply_deltas(decode_deltas(encode_deltas(changes.deltas)))

    put("first", password="hunter2")
    for number in range(others):
        put(f"other-{number}")
    put("first")
    saved = restored(packed)
    assert b"hunter2" not in b"".join(saved.packed_instances.dictionaries)
    assert saved.instances("web") == server.instances("web")


def test_the_checks_of_an_instance_above_the_cache_do_not_unpack_it_each(monkeypatch):
    monkeypatch.setattr(packed_table, "CACHE_BYTES_MAX", 5000)
    server, found, unpacked = Catalog(), PackedCatalog(), []
    server.load(
        [Node(name="n", address="")],
        [ServiceInstance(node="n", id="a", name="web", tags=("x" * 20_000,))],
        [Check(node="n", check_id=f"c{n}", service_id="a") for n in range(100)],
    )
    unpack = found.packed_instances._unpack
    found.packed_instances._unpack = lambda *args: unpacked.append(1) or unpack(*args)
    found.apply_deltas(decode_deltas(encode_deltas(list(server.rows()))))
    assert found.check("n", "c99").service_tags == ("x" * 20_000,)
    assert len(unpacked) < 5
