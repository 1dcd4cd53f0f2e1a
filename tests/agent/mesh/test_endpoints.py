"""Instances as proxies call them: through their sidecars, and in the clear where there are none."""

from typing import Any

import msgspec
import pytest

from raftreg.core.commands import Deregister, SetLiveness
from raftreg.mesh.proxy_config import Endpoint, Health
from raftreg.mesh.reach.endpoints import coverage
from raftreg.model import Check, Status, Weights
from tests.agent.mesh.test_compile import API, Mesh, instance, sidecar_of

THROUGH_1, THROUGH_2 = "n1/api-1-sidecar-proxy", "n2/api-2-sidecar-proxy"


@pytest.fixture
def mesh() -> Mesh:
    """Return an empty registry whose services speak HTTP."""
    return Mesh()


def called(mesh: Mesh, *names: str) -> dict[str, bool]:
    """Return the endpoints that are called, and whether over TLS."""
    return {each.key: each.secure for each in mesh.api(*names)}


def test_endpoints_are_instances_with_their_health(mesh: Mesh) -> None:
    """Addresses of their own or of the node, weights by health; without a port nobody is called."""
    for number, status in enumerate(Status, 1):
        row = instance(number, weights=Weights(5, 2), address="" if number > 1 else "10.1.1.1")
        check = Check(node=row.node, check_id="c", service_id=row.id, status=status)
        mesh.host(row.node, row, checks=(check,))
    mesh.host("n4", instance(4, port=0))
    assert mesh.api() == (
        Endpoint(key="n1/api-1", address="10.1.1.1", port=80, weight=5),
        Endpoint(key="n2/api-2", address="10.0.0.1", port=80, weight=2, health=Health.WARNING),
        Endpoint(key="n3/api-3", address="10.0.0.1", port=80, weight=0, health=Health.CRITICAL),
    )


def test_checks_of_the_node_count(mesh: Mesh) -> None:
    """A host that is gone takes its instances out."""
    mesh.host("n1", instance(), checks=(Check(node="n1", check_id="disk"),))
    assert mesh.api()[0].health is Health.CRITICAL
    mesh.run(Deregister(node="n1"))
    assert mesh.api() == ()


def test_instances_of_dead_hosts_count_only_if_no_live_host_has_one(mesh: Mesh) -> None:
    """One good instance of two is no panic, however many dead hosts wait for their removal."""

    def host(number: int, lease: Status, own: Status = Status.PASSING) -> None:
        row = instance(number)
        check = Check(node=row.node, check_id="c", service_id=row.id, status=own)
        mesh.host(row.node, row, checks=(check,))
        mesh.run(SetLiveness(node=row.node, alive=lease is Status.PASSING))

    def healths() -> dict[str, Health]:
        return {each.key: each.health for each in mesh.api()}

    host(1, Status.CRITICAL)
    host(2, Status.CRITICAL)
    host(3, Status.PASSING, own=Status.CRITICAL)
    host(4, Status.PASSING)
    assert healths() == {"n3/api-3": Health.CRITICAL, "n4/api-4": Health.PASSING}
    host(4, Status.CRITICAL)
    assert healths() == {"n3/api-3": Health.CRITICAL}
    host(3, Status.CRITICAL)
    assert list(healths().values()) == [Health.CRITICAL] * 4
    host(1, Status.PASSING)
    assert healths() == {"n1/api-1": Health.PASSING}


def test_each_instance_is_called_through_its_sidecar_once_it_has_one(mesh: Mesh) -> None:
    """The others go on in the clear, so that the first sidecar does not get all calls."""
    rows = [instance(number, weights=Weights(7, 1), meta={"zone": "a"}) for number in (1, 2, 3)]
    for row in rows:
        mesh.host(row.node, row)
    assert called(mesh) == {"n1/api-1": False, "n2/api-2": False, "n3/api-3": False}
    mesh.host("n1", rows[0], sidecar_of(rows[0]))
    assert called(mesh) == {THROUGH_1: True, "n2/api-2": False, "n3/api-3": False}
    assert mesh.api()[0] == Endpoint(
        key=THROUGH_1, address="10.0.0.1", port=21_000, weight=7, zone="a", secure=True
    )
    mesh.host("n2", rows[1], sidecar_of(rows[1]))
    mesh.run(Deregister(node="n3"))
    assert called(mesh) == {THROUGH_1: True, THROUGH_2: True}
    mesh.run(Deregister(node="n1", service_id="api-1-sidecar-proxy"))
    assert called(mesh) == {"n1/api-1": False, THROUGH_2: True}


def test_letter_case_leads_past_no_sidecar(mesh: Mesh) -> None:
    """Nor does an upstream that is spelled otherwise than the registration."""
    row = instance()
    mesh.host("n1", row, sidecar_of(row))
    config = mesh.config("API")
    (endpoints,) = config.endpoints.values()
    assert {each.key: each.secure for each in endpoints} == {THROUGH_1: True}


def test_nobody_is_called_past_a_sidecar(mesh: Mesh) -> None:
    """However unwell it is, or the service behind it: that would go past intentions, too."""
    row = instance()
    for service_id in ("api-1", "api-1-sidecar-proxy", ""):
        check = Check(node="n1", check_id="c", service_id=service_id, status=Status.CRITICAL)
        mesh.host("n1", row, sidecar_of(row), checks=(check,))
        assert [(each.key, each.health) for each in mesh.api()] == [(THROUGH_1, Health.CRITICAL)]
    mesh.host("n1", row, sidecar_of(row, port=0))
    assert mesh.api() == ()
    mesh.host("n1", msgspec.structs.replace(row, connect={"Native": True}))
    assert called(mesh) == {"n1/api-1": True}


@pytest.mark.parametrize(
    ("proxy", "past_it"),
    [
        ({"DestinationServiceID": "api-1"}, ["api-2"]),
        ({"DestinationServiceID": "api-1", "LocalServicePort": 82}, ["api-2"]),
        ({"LocalServicePort": 82}, ["api-1"]),
        ({"DestinationServiceID": "api-0", "LocalServicePort": 82}, ["api-1"]),
        ({"DestinationServiceID": "api-0", "LocalServicePort": 83}, ["api-1", "api-2"]),
        ({"LocalServicePort": 83}, []),
        ({}, []),
    ],
)
def test_which_instance_a_sidecar_stands_for(
    mesh: Mesh, proxy: dict[str, Any], past_it: list[str]
) -> None:
    """By id, else by port; one that says neither stands for all of its service on its host."""
    pair = [instance(1, port=81), instance(2, node="n1", port=82)]
    given = {"DestinationServiceName": "api", **proxy}
    mesh.host("n1", *pair, sidecar_of(pair[0], proxy=given, id="s"))
    mesh.host("n3", instance(3))
    assert called(mesh) == {f"n1/{id_}": False for id_ in past_it} | {
        "n1/s": True,
        "n3/api-3": False,
    }


def test_a_sidecar_is_not_taken_for_the_instance_of_another_one(mesh: Mesh) -> None:
    """A sidecar of an unregistered service represents only itself."""
    row = instance(weights=Weights(7, 1))
    lonely = {"DestinationServiceName": "api", "LocalServicePort": 81}
    mesh.host("n1", row, sidecar_of(row), sidecar_of(row, proxy=lonely, id="s"))
    assert {each.key: each.weight for each in mesh.api()} == {"n1/s": 1, THROUGH_1: 7}


def test_a_sidecar_that_steps_aside_leaves_its_instance_for_want_of_others(mesh: Mesh) -> None:
    """In the clear, as one that is unwell; but not past another sidecar, nor where it is strict."""
    row = instance()
    named = {"DestinationServiceName": "api", "DestinationServiceID": "api-1"}
    ends = sidecar_of(row, proxy={**named, "Config": {"steps_aside": True}})
    check = Check(node="n1", check_id="c", service_id=ends.id, status=Status.CRITICAL)
    mesh.host("n1", row, ends, checks=(check,))
    assert mesh.api() == (
        Endpoint(key="n1/api-1", address="10.0.0.1", port=80, health=Health.CRITICAL),
    )
    mesh.host("n1", row, ends, checks=(check, Check(node="n1", check_id="d", service_id=row.id)))
    assert [each.weight for each in mesh.api()] == [0]
    mesh.host("n1", row, ends, sidecar_of(row, id="new"), checks=(check,))
    assert called(mesh) == {"n1/new": True}
    mesh.run(Deregister(node="n1", service_id="new"))
    mesh.configure("service-defaults", "api", Protocol="http", MutualTLSMode="strict")
    assert called(mesh) == {THROUGH_1: True}
    mesh.configure("service-defaults", "api", Protocol="http")
    mesh.run(Deregister(node="n1", service_id="api-1"))
    assert called(mesh) == {}


def test_strict_calls_nobody_in_the_clear(mesh: Mesh) -> None:
    """Also where there is no sidecar at all; a service may say otherwise than all proxies."""
    first, second = instance(1), instance(2)
    mesh.host("n1", first)
    mesh.host("n2", second)
    mesh.configure("service-defaults", "api", Protocol="http", MutualTLSMode="strict")
    assert called(mesh) == {}
    mesh.host("n1", first, sidecar_of(first))
    assert called(mesh) == {THROUGH_1: True}
    both = {THROUGH_1: True, "n2/api-2": False}
    mesh.configure("service-defaults", "api", Protocol="http", MutualTLSMode="permissive")
    assert called(mesh) == both
    mesh.configure("proxy-defaults", "global", Config={"protocol": "http"}, MutualTLSMode="strict")
    assert called(mesh) == both
    mesh.configure("service-defaults", "api", Protocol="http")
    assert called(mesh) == {THROUGH_1: True}


def test_failover_keeps_to_what_the_other_service_says(mesh: Mesh) -> None:
    """Strictness depends on the service that is called, not on the one that it replaces."""
    spare = instance(2, name="spare", id="spare-2")
    mesh.host("n1", instance())
    mesh.host("n2", spare)
    mesh.configure("service-resolver", "api", Failover={"*": {"Service": "spare"}})
    mesh.configure("service-defaults", "spare", Protocol="http", MutualTLSMode="strict")
    keys = {id_: [each.key for each in rows] for id_, rows in mesh.config("api").endpoints.items()}
    assert keys == {API: ["n1/api-1"], "spare.default.default.dc1": []}


def test_subsets_choose_by_what_health_entries_say(mesh: Mesh) -> None:
    """A sidecar without metadata has those of its service."""
    mesh.configure(
        "service-resolver",
        "api",
        Subsets={
            "v1": {"Filter": "Service.Meta.version == v1", "OnlyPassing": True},
            "v2": {"Filter": "v2 in Service.Tags"},
        },
    )
    first, second = instance(1, meta={"version": "v1"}), instance(2, tags=("v2",))
    mesh.host("n1", first, sidecar_of(first))
    mesh.host("n2", second, sidecar_of(second))
    config = mesh.config("api", "v1.api", "v2.api", "v3.api")
    found = {id_: [each.key for each in rows] for id_, rows in config.endpoints.items()}
    one, two = "n1/api-1-sidecar-proxy", "n2/api-2-sidecar-proxy"
    assert found == {
        API: [one, two],
        f"v1.{API}": [one],
        f"v2.{API}": [two],
        "v3.api.default.default.dc1": [],
    }
    assert config.upstreams["v1.api"].chain["ServiceName"] == "api"
    warns = Check(node="n1", check_id="c", service_id="api-1", status=Status.WARNING)
    mesh.host("n1", first, sidecar_of(first), checks=(warns,))
    assert [each.weight for each in mesh.config("v1.api").endpoints[f"v1.{API}"]] == [0]


def test_how_far_services_are_in_the_mesh(mesh: Mesh) -> None:
    """By service; sidecars and gateways are none, and a sidecar may have no instance to name."""
    first, second = instance(1), instance(2)
    mesh.host("n1", first, sidecar_of(first), instance(3, node="n1", kind="mesh-gateway", name="g"))
    consul = instance(5, node="n2", name="consul")
    mesh.host("n2", second, consul, sidecar_of(instance(4, name="db")))
    mesh.configure("service-defaults", "db", MutualTLSMode="strict")
    found = [
        tuple(each.values())
        for each in filter(None, coverage(mesh.state.catalog, mesh.state.config))
    ]
    assert found == [("api", 1, 1, ""), ("db", 1, 0, "strict")]


def test_a_sidecar_is_withdrawn_with_its_instance(mesh: Mesh) -> None:
    row = instance()
    sidecar = sidecar_of(row)
    alias = Check(node="n1", check_id="a", service_id=sidecar.id, type="alias")
    mesh.host("n1", row, sidecar, checks=(alias,))
    assert [each.weight for each in mesh.api()] == [0]
    mesh.run(Deregister(node="n1", service_id=row.id))
    assert mesh.api() == ()
    resting = Check(node="n1", check_id="_service_maintenance:api-1", service_id=row.id)
    mesh.host("n1", row, sidecar, checks=(resting,))
    assert mesh.api() == ()
