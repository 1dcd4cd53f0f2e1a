"""Objects that one registry returns can be registered again, at itself and at the other one.

Programs do that: they read an object, change a field, and send all of it back.
"""

from collections.abc import Iterator
from typing import Any

import msgspec

from tests.compat.reset import KINDS
from tests.compat.sides import NODE, Side
from tests.compat.table import CHAPTERS

Write = tuple[str, Any]  # path and body of a PUT

_WRITTEN = ("/v1/agent/service/register", "/v1/catalog/register", "/v1/config")


def test_answers_of_the_real_consul_are_taken(sides: tuple[Side, Side]) -> None:
    """By both, and they stay what they were."""
    real, ours = sides
    _fill(real)
    objects = list(_objects(real))
    assert len(objects) > 30
    assert not [*_refusals(real, objects), *_refusals(ours, objects)]


def test_own_answers_are_taken(sides: tuple[Side, Side]) -> None:
    """By raftreg; the real one has to be as new as we are for that."""
    ours = sides[1]
    _fill(ours)
    objects = list(_objects(ours))
    assert len(objects) > 30
    assert not list(_refusals(ours, objects))
    assert list(_objects(ours)) == objects


def _fill(side: Side) -> None:
    """Registers all that the table registers; what is refused is refused."""
    for request in (each for chapter in CHAPTERS.values() for each in chapter):
        if request.method == "PUT" and request.path in _WRITTEN:
            side.request(*request.sent(side.kept))


def _refusals(side: Side, objects: list[Write]) -> Iterator[str]:
    for path, body in objects:
        answer = side.request("PUT", path, msgspec.json.encode(body))
        if answer.status != 200:
            yield f"{side.name}: {path} {body}: {answer.status} {answer.body.decode()}"


def _objects(side: Side) -> Iterator[Write]:
    """Everything that is there, as a program would send it back."""
    for kind in reversed(KINDS):
        for entry in _read(side, f"/v1/config/{kind}"):
            yield "/v1/config", entry
    for service in _read(side, "/v1/agent/services").values():
        yield "/v1/agent/service/register", _as_registration(service)
    for node in _read(side, "/v1/catalog/nodes"):
        if node["Node"] != NODE:
            yield from _of_node(side, node)
    for path in ("/v1/connect/ca/configuration", "/v1/operator/autopilot/configuration"):
        yield path, _read(side, path)


def _of_node(side: Side, node: dict[str, Any]) -> Iterator[Write]:
    """Through the catalog and through a transaction: their fields have other names."""
    name = node["Node"]
    services = _read(side, f"/v1/catalog/node/{name}")["Services"].values()
    checks = _read(side, f"/v1/health/node/{name}")
    fields = {"Node", "ID", "Address", "TaggedAddresses"}
    register = {key: node[key] for key in fields} | {"NodeMeta": node["Meta"]}
    for service in services:
        yield "/v1/catalog/register", register | {"Service": service}
    yield "/v1/catalog/register", register | {"Checks": checks}
    yield "/v1/txn", [{"Node": {"Verb": "set", "Node": node}}]
    for service in services:
        yield "/v1/txn", [{"Service": {"Verb": "set", "Node": name, "Service": service}}]
    for check in checks:
        yield "/v1/txn", [{"Check": {"Verb": "set", "Check": check}}]


def _as_registration(service: dict[str, Any]) -> dict[str, Any]:
    """An agent shows the name as `Service`, and two fields that nobody sets."""
    shown = {"Service", "ContentHash", "Datacenter"}
    return {"Name": service["Service"]} | {k: v for k, v in service.items() if k not in shown}


def _read(side: Side, path: str) -> Any:
    return _without_indexes(msgspec.json.decode(side.request("GET", path).body))


def _without_indexes(value: Any) -> Any:
    """An answer without what every write changes."""
    if isinstance(value, dict):
        kept = {name: each for name, each in value.items() if not name.endswith("Index")}
        return {name: _without_indexes(each) for name, each in kept.items()}
    return [_without_indexes(each) for each in value] if isinstance(value, list) else value
