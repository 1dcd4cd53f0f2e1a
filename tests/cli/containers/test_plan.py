"""Who gets an id, and which instances the registrar leaves alone."""

import msgspec
import pytest

from raftreg.model import Check, ServiceInstance
from raftreg_cli.containers.container import Container
from raftreg_cli.containers.instances import Rules, instances_of
from raftreg_cli.containers.plan import CONTAINER_META, ENGINE_META, AgentState, plan
from tests.cli.containers.engine import described

DEFAULT_ID = "host-1:web-1:80"


def planned(containers, services, checks=None, *, registrator=False, **more):
    """Return the changes and the subjects of mistakes. `services` has metadata by id."""
    rules = Rules(node="host-1", address="10.0.0.21", registrator=registrator)
    parsed = msgspec.convert(containers, list[Container])
    instances = [each for container in parsed for each in instances_of(container, rules)[0]]
    rows = {
        key: ServiceInstance(node="", id=key, name="a", meta=meta) for key, meta in services.items()
    }
    changes, mistakes = plan(instances, AgentState(rows, checks or {}), "docker", **more)
    return changes, [mistake.subject for mistake in mistakes]


def held_by(name):
    return {ENGINE_META: "docker", CONTAINER_META: f"id-of-{name} 0 0"}


def test_only_its_own_instances_are_removed():
    services = {
        "own": held_by("a"),
        "unread": held_by("b"),
        "other": {ENGINE_META: "podman"},
        "file": {},
    }
    [change], _ = planned([], services, unread={"id-of-b"})
    assert (change.service_id, change.deregister, change.register) == ("own", True, None)


@pytest.mark.parametrize("registrator", [False, True])
@pytest.mark.parametrize("meta", [{}, {ENGINE_META: "podman"}])
def test_a_label_replaces_no_other_instance(meta, registrator):
    container = described(SERVICE_NAME="web", SERVICE_ID="db")
    assert planned([container], {"db": meta}, registrator=registrator) == ([], ["container web-1"])


def test_a_label_replaces_no_other_check():
    checks = {"service:db:1": Check(node="", check_id="service:db:1", service_id="db")}
    container = described(SERVICE_NAME="web", SERVICE_ID="db:1")
    assert planned([container], {"db": {}}, checks) == ([], ["container web-1"])


def test_a_label_does_not_change_the_mark():
    [change], _ = planned([described(SERVICE_NAME="web", **{"SERVICE_raftreg-engine": "x"})], {})
    assert change.register["Meta"][ENGINE_META] == "docker"


def test_an_instance_of_registrator_is_taken_over_in_place():
    container = described(SERVICE_NAME="web")
    assert planned([container], {DEFAULT_ID: {}})[0] == []
    [change], _ = planned([container], {DEFAULT_ID: {}}, registrator=True)
    assert (change.register["ID"], change.deregister) == (DEFAULT_ID, False)


@pytest.mark.parametrize(
    ("services", "stopping", "winner", "loser"),
    [
        ({}, (), "old", "new"),
        ({"web": held_by("new")}, (), "new", "old"),
        ({"web": held_by("old")}, {"id-of-old"}, "new", "old"),
    ],
)
def test_two_containers_with_one_id(services, stopping, winner, loser):
    both = [described(name, SERVICE_NAME="web", SERVICE_ID="web") for name in ("old", "new")]
    [change], mistakes = planned(both[::-1], services, stopping=stopping)
    assert (change.subject, mistakes) == (f"container {winner}", [f"container {loser}"])
    assert change.deregister == bool(services)  # results of checks do not pass to another process
