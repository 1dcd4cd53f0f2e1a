"""Which instances a Service has in the registry, and in which order they are written."""

import pytest

from raftreg.core.limits.rules import NODE_INSTANCES_MAX
from raftreg_cli.kubernetes.export_plan import changes, wanted, with_agents
from tests.cli.kubernetes.objects import CONSUL, SYNC, cluster, node, pod, service, slice_

A, B = "10.1.0.1", "10.1.0.2"
WEB, POD = service(SYNC), slice_(pod(A))


def instances(*objects):
    return wanted(cluster(*objects), {}, export_all=False)[0]


def exported(*objects, registered=None, export_all=False):
    """Return the readiness of each instance by its id, and the mistakes as text."""
    found, mistakes = wanted(cluster(*objects), registered or {}, export_all=export_all)
    return {key: each.is_ready for key, each in found.items()}, [": ".join(m) for m in mistakes]


@pytest.mark.parametrize(
    ("annotations", "ids"),
    [
        ({}, [f"web-shop:{A}:8080"]),
        ({f"{CONSUL}name": " Store "}, [f"store:{A}:8080"]),
        ({f"{CONSUL}port": "admin"}, [f"web-shop:{A}:8081"]),
        ({f"{CONSUL}port": "81"}, [f"web-shop:{A}:8081"]),
        ({f"{CONSUL}port": "9000"}, [f"web-shop:{A}:9000"]),
        ({"raftreg/port-admin": "web-admin"}, [f"web-shop:{A}:8080", f"web-admin:{A}:8081"]),
        ({f"{CONSUL}sync": "False"}, []),
    ],
)
def test_annotations_choose_names_and_ports(annotations, ids):
    assert exported(service(SYNC | annotations), POD) == (dict.fromkeys(ids, True), [])


def test_tags_and_metadata():
    given = {f"{CONSUL}tags": r"a, b\,c,,a", f"{CONSUL}meta-Team": "x y", "other": "large"}
    (instance,) = instances(service(SYNC | given), POD).values()
    assert instance.tags == ("k8s", "a", "b,c")
    assert (instance.meta["Team"], instance.service) == ("x y", ("shop", "web"))


def test_an_instance_has_the_zone_of_its_pod_unless_an_annotation_names_one():
    pods = slice_(pod(A) | {"zone": "a"}, pod(B))
    assert [each.meta.get("zone") for each in instances(WEB, pods).values()] == ["a", None]
    annotated = service(SYNC | {f"{CONSUL}meta-zone": "b"})
    assert [each.meta["zone"] for each in instances(annotated, pods).values()] == ["b", "b"]


def test_all_leaves_out_refusals_imports_and_aliases():
    assert exported(service({}), POD) == ({}, [])
    assert exported(service({}), POD, export_all=True)[0]
    for other in (
        service({f"{CONSUL}sync": "false"}),
        service({"raftreg/import": "db"}),
        service({}, type="ExternalName"),
    ):
        assert exported(other, POD, export_all=True) == ({}, [])


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (f"{CONSUL}sync", "yes"),
        *((f"{CONSUL}name", name) for name in ("", "a b", "a\nb", "../x", "ä", "x" * 256)),
        *((f"{CONSUL}name", name) for name in ("CONSUL", "db-Sidecar-Proxy")),
        *((f"{CONSUL}port", port) for port in ("htp", "0", "65536", "9" * 5000, "²")),
        (f"{CONSUL}tags", ",".join(map(str, range(1024)))),
        (f"{CONSUL}tags", "\0" * 700),
        *((f"{CONSUL}meta-{key}", "x") for key in ("raftreg-http", "external-k8s-ns", "a.b")),
        (f"{CONSUL}meta-long", "x" * 513),
        ("raftreg/port-admin", "consul"),
        ("raftreg/port-none", "web-none"),
    ],
    ids=lambda text: text[-20:],
)
def test_a_wrong_annotation_is_named_and_stops_no_other_service(key, value):
    other = service(SYNC, "db"), slice_(pod(B), name="b", of="db")
    found, (mistake,) = exported(service(SYNC | {key: value}), POD, *other)
    assert list(found) == [f"db-shop:{B}:8080"]
    assert mistake.startswith(f"Service shop/web: {key.partition('meta-')[0]}")


def test_the_number_of_further_ports_has_a_limit():
    ports = {f"raftreg/port-{number}": f"web-{number}" for number in range(1, 18)}
    found, (mistake,) = exported(service(SYNC | ports), POD)
    assert (found, "more than 16" in mistake) == ({}, True)


def test_an_unknown_annotation_is_only_named():
    found, mistakes = exported(service(SYNC | {"raftreg/improt": "db"}), POD)
    assert (len(found), mistakes) == (1, ["Service shop/web: raftreg/improt is unknown"])


def test_with_a_wrong_annotation_former_instances_follow_their_pods():
    registered = instances(WEB, slice_(pod(A), pod(B)))
    now = service(SYNC | {f"{CONSUL}port": "htp"}), slice_(pod(A, ready=False), pod("10.1.0.3"))
    assert exported(*now, registered=registered)[0] == {f"web-shop:{A}:8080": False}


@pytest.mark.parametrize(
    ("conditions", "is_ready"),
    [
        ({}, True),
        ({"ready": False}, False),
        ({"ready": True, "serving": False}, False),
        ({"ready": True, "serving": True, "terminating": True}, False),
    ],
)
def test_readiness(conditions, is_ready):
    assert exported(WEB, slice_(pod(A, **conditions)))[0] == {f"web-shop:{A}:8080": is_ready}


@pytest.mark.parametrize("first", [True, False])
def test_an_address_in_two_slices_is_one_instance_and_ready_wins(first):
    both = slice_(pod(A, ready=first)), slice_(pod(A, ready=not first), name="b")
    assert exported(WEB, *both)[0] == {f"web-shop:{A}:8080": True}


def test_a_pod_without_the_named_target_port_is_left_out():
    assert list(instances(WEB, POD, slice_(pod(B), name="b", ports={}))) == [f"web-shop:{A}:8080"]


def test_a_pod_with_two_families_is_one_instance():
    six = slice_(pod("fd00::1"), name="b")
    dual = service(SYNC, ipFamilies=["IPv6", "IPv4"])
    assert list(instances(dual, POD, six)) == ["web-shop:fd00::1:8080"]
    assert list(instances(dual, POD)) == [f"web-shop:{A}:8080"]


def test_endpoints_outside_the_families_of_the_service_are_named():
    found, (mistake,) = exported(service(SYNC, ipFamilies=["IPv6"]), POD)
    assert (found, "ipFamilies" in mistake) == ({}, True)


def test_a_node_port_is_exported_in_a_family_that_serves_it():
    both = node("a", ExternalIP="2001:db8::1", InternalIP="10.0.0.1")
    four, six = slice_(pod(A, "a")), slice_(pod("fd00::1", "a"), name="b")
    single = service(SYNC, type="NodePort", ipFamilies=["IPv4"])
    dual = service(SYNC, type="NodePort", ipFamilies=["IPv4", "IPv6"])
    assert exported(single, four, six, both) == ({"web-shop:10.0.0.1:30080": True}, [])
    assert exported(dual, four, both) == ({"web-shop:10.0.0.1:30080": True}, [])
    assert exported(dual, four, six, both) == ({"web-shop:2001:db8::1:30080": True}, [])
    found, (mistake,) = exported(single, four, node("a", InternalIP="fd00::a"))
    assert (found, "node a" in mistake, "--node-ip" in mistake) == ({}, True, True)


def test_a_node_is_ready_with_any_of_its_pods():
    nodes = node("a", InternalIP="10.0.0.1", ExternalIP="192.0.2.1"), node("b", InternalIP=B)
    pods = pod(A, "a", ready=False), pod(B, "a"), pod(A, "b", ready=False), pod(A, "gone")
    found, _ = exported(service(SYNC, type="NodePort"), slice_(*pods), *nodes)
    assert found == {"web-shop:192.0.2.1:30080": True, f"web-shop:{B}:30080": False}


def test_a_load_balancer_without_pods_is_critical():
    balanced = service(SYNC, type="LoadBalancer", ingress=[{"ip": "192.0.2.1"}, {}])
    assert exported(balanced)[0] == {"web-shop:192.0.2.1:80": False}


def test_the_older_service_keeps_a_name_unless_the_other_asks_for_it():
    older = service(SYNC, "a-b", "c", "2025"), slice_(pod(A), of="a-b", namespace="c")
    pods = slice_(pod(B), of="a", namespace="b-c")
    found, (mistake,) = exported(service(SYNC, "a", "b-c"), pods, *older)
    assert list(found) == [f"a-b-c:{A}:8080"]
    assert mistake.startswith("Service b-c/a: Service c/a-b has the name")
    joining = service(SYNC | {f"{CONSUL}name": "a-b-c"}, "a", "b-c")
    assert len(instances(joining, pods, *older)) == 2


def test_at_the_limit_of_a_node_registered_instances_stay():
    many = slice_(*(pod(f"10.2.{n // 256}.{n % 256}") for n in range(NODE_INSTANCES_MAX)))
    registered = instances(WEB, many)
    older = service(SYNC, "db", created="2025"), slice_(pod(A), name="b", of="db")
    found, (mistake,) = exported(WEB, many, *older, registered=registered)
    assert found.keys() == registered.keys()
    assert mistake.startswith("Service shop/db: instances are left out")
    assert {new for _, new in changes(registered, instances(*older))} == {None}


def test_health_is_written_first_and_additions_last():
    registered = instances(WEB, slice_(pod(A), pod(B)))
    found = instances(WEB, slice_(pod("10.1.0.0"), pod(B, ready=False)))
    order = [(key.split(":")[1], new and new.is_ready) for key, new in changes(registered, found)]
    assert order == [(B, False), (A, None), ("10.1.0.0", True)]
    assert changes(found, found) == []


def test_health_is_written_apart_from_tags_which_a_full_store_may_refuse():
    tagged = instances(service(SYNC | {f"{CONSUL}tags": "new"}), slice_(pod(A, ready=False)))
    first = dict(changes(instances(WEB, POD), tagged))
    assert first == instances(WEB, slice_(pod(A, ready=False)))
    assert dict(changes(first, tagged)) == tagged


def test_an_agent_in_a_pod_is_a_mistake_but_not_one_on_a_node():
    found = instances(WEB, POD)
    assert len(with_agents(cluster(), found, {A})) == 1
    assert not with_agents(cluster(node("a", InternalIP=A)), found, {A})
