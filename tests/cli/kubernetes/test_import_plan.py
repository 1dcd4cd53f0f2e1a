"""Which EndpointSlices an importing Service gets."""

import pytest
from msgspec.structs import replace

from raftreg.client.records import HealthEntry
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg_cli.kubernetes.export_plan import wanted
from raftreg_cli.kubernetes.import_plan import IMPORTS_MAX, answer_of, failed, plan
from raftreg_cli.kubernetes.objects import Conditions, Endpoint, Labels
from tests.cli.kubernetes.objects import SYNC, cluster, pod, service, slice_

IMPORT = {"raftreg/import": "db"}
ONE_PORT = [{"name": "sql", "port": 5432}]
DB = service(IMPORT, ports=ONE_PORT)


def entry(address, port=5432, status=Status.PASSING, node="host"):
    return HealthEntry(
        node=Node(name=node, address=address),
        service=ServiceInstance(node=node, id="db", name="db", port=port),
        checks=(Check(node=node, check_id="a", status=status),),
    )


def answers(*entries):
    return {"db": answer_of(entries, "k8s-prod")}


def slices(*entries):
    return [write.slice for write in plan(cluster(DB), answers(*entries)).writes]


def methods(answered, *objects):
    return [write.method for write in plan(cluster(*objects), answered).writes]


def test_a_slice_for_each_family_port_and_thousand_addresses():
    many = [entry(f"10.2.{n // 256}.{n % 256}") for n in range(1001)]
    found = slices(*many, entry("10.2.0.0", 0), entry("10.3.0.1", 6432), entry("FD00:0::1"))
    assert [(s.address_type, s.ports[0].port, len(s.endpoints)) for s in found] == [
        ("IPv4", 5432, 1000),
        ("IPv4", 5432, 1),
        ("IPv4", 6432, 1),
        ("IPv6", 5432, 1),
    ]
    assert len({each.key for each in found}) == 4
    assert (found[-1].endpoints[0].addresses, found[-1].ports[0].name) == (("fd00::1",), "sql")


@pytest.mark.parametrize("status", Status)
def test_only_critical_instances_are_neither_ready_nor_serving(status):
    (found,) = slices(entry("10.2.0.1", status=status))
    is_usable = status is not Status.CRITICAL
    assert found.endpoints[0].conditions == Conditions(ready=is_usable, serving=is_usable)


def test_a_slice_without_the_condition_serving_is_corrected():
    critical = entry("10.2.0.1", status=Status.CRITICAL)
    (own,) = slices(critical)
    old = replace(own, endpoints=(Endpoint(("10.2.0.1",), Conditions(ready=False)),))
    assert plan(cluster(DB, old), answers(critical)).writes == [("PUT", own)]


def test_a_service_whose_readers_ignore_conditions_gets_no_critical_instance():
    db = service(IMPORT, ports=ONE_PORT, publishNotReadyAddresses=True)
    both = answers(entry("10.2.0.1"), entry("10.2.0.2", status=Status.CRITICAL))
    assert plan(cluster(db), both).writes == [("POST", *slices(entry("10.2.0.1")))]


@pytest.mark.parametrize(
    "left_out",
    [
        *map(entry, ("127.0.0.1", "::ffff:127.0.0.1", "169.254.0.1", "::", "224.0.0.1")),
        *map(entry, ("db.example", "fd00::1%eth0", "")),
        entry("10.1.0.1", node="k8s-prod"),
    ],
)
def test_instances_that_pods_cannot_use_are_named(left_out):
    found = plan(cluster(DB), answers(left_out, entry("10.2.0.1")))
    assert [len(write.slice.endpoints) for write in found.writes] == [1]
    assert ["left out" in mistake.reason for mistake in found.mistakes] == [True]


def test_only_differences_are_written_and_only_to_own_slices():
    same, present = (
        answers(entry("10.2.0.1")),
        (*slices(entry("10.2.0.1")), slice_(pod("10.9.0.1"))),
    )
    assert methods(same, DB, *present) == []
    assert methods(answers(entry("10.2.0.2")), DB, *present) == ["PUT"]
    assert methods(answers(entry("10.2.0.1", 1)), DB, *present) == ["POST", "DELETE"]
    assert methods(answers(), DB, *present) == ["DELETE"]
    assert methods(same, service({}), *present) == ["DELETE"]
    assert methods(same, service(IMPORT, selector={"a": "b"}), *present) == ["DELETE"]


def test_changed_labels_of_an_own_slice_are_restored():
    (own,) = slices(entry("10.2.0.1"))
    changed = replace(own, metadata=replace(own.metadata, labels=Labels(service="web")))
    assert methods(answers(entry("10.2.0.1")), DB, changed) == ["PUT"]


def test_slices_stay_without_an_answer_and_with_a_wrong_name():
    present = slices(entry("10.2.0.1"))
    assert methods({}, DB, *present) == []
    assert methods({"db": failed("no leader")}, DB, *present) == []
    assert methods(answers(), service({"raftreg/import": "../kv"}), *present) == []


def test_further_ports_and_too_many_imports_are_named():
    found = plan(cluster(service(IMPORT)), answers(entry("10.2.0.1")))
    assert (len(found.writes), len(found.mistakes)) == (1, 1)
    names = [f"s{number}" for number in range(IMPORTS_MAX + 1)]
    found = plan(cluster(*(service({"raftreg/import": n}, n, ports=ONE_PORT) for n in names)), {})
    assert (len(found.names), len(found.mistakes)) == (IMPORTS_MAX, 1)


def test_imported_instances_are_not_exported_again():
    both = cluster(service(IMPORT | SYNC, ports=ONE_PORT), *slices(entry("10.2.0.1")))
    assert wanted(both, {}, export_all=True) == ({}, [])


@pytest.mark.parametrize("families", [["IPv4"], ["IPv6"], ["IPv4", "IPv6"]])
def test_instances_outside_the_families_of_the_service_are_named(families):
    db = service(IMPORT, ports=ONE_PORT, ipFamilies=families)
    found = plan(cluster(db), answers(entry("10.2.0.1"), entry("fd00::1"), entry("fd00::2")))
    assert [write.slice.address_type for write in found.writes] == families
    assert ["ipFamilies" in each.reason for each in found.mistakes] == [True] * (2 - len(families))
