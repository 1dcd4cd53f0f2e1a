"""The client reads back every field that a server writes.

The client has JSON types of its own, since it must accept responses of other versions and of
Consul. These tests keep them in step with the server's.
"""

import msgspec
import pytest

from raftreg.client import records
from raftreg.client.http import Response
from raftreg.model import (
    Check,
    KVEntry,
    Node,
    ServiceAddress,
    ServiceInstance,
    Session,
    SessionBehavior,
    Status,
    Weights,
)
from raftreg.schema.catalog import json as catalog_json
from raftreg.server.kv.json import kv_json
from raftreg.server.sessions.json import session_json

INDEXES = {"create_index": 3, "modify_index": 4}
NODE = Node(
    name="host-1",
    id="b85c96ec",
    address="127.0.0.2",
    datacenter="dc1",
    tagged_addresses={"lan": "127.0.0.3"},
    meta={"rack": "a"},
    **INDEXES,
)
SERVICE = ServiceInstance(
    node=NODE.name,
    id="web-1-proxy",
    name="web-proxy",
    tags=("v1",),
    address="127.0.0.4",
    port=21000,
    meta={"version": "1"},
    tagged_addresses={"lan": ServiceAddress("127.0.0.5", 80)},
    weights=Weights(5, 2),
    enable_tag_override=True,
    kind="connect-proxy",
    proxy={"DestinationServiceName": "web"},
    connect={"Native": True},
    **INDEXES,
)
CHECK = Check(
    node=NODE.name,
    check_id="up",
    name="web answers",
    status=Status.WARNING,
    notes="a note",
    output="429",
    service_id=SERVICE.id,
    service_name=SERVICE.name,
    service_tags=SERVICE.tags,
    type="http",
    definition={"HTTP": "http://127.0.0.4/"},
    **INDEXES,
)
ENTRY = KVEntry(key="a", value=b"\xff", flags=7, session="s", lock_index=2, ttl_ms=1500, **INDEXES)
SESSION = Session(
    id="s",
    node=NODE.name,
    name="leader",
    behavior=SessionBehavior.DELETE,
    ttl_s=90.0,
    ttl="90s",
    lock_delay_s=2.0,
    node_checks=("disk",),
    service_checks=("up",),
    **INDEXES,
)


def listed(row) -> Response:
    """Return a response with a list of one row."""
    return Response(status=200, headers={}, body=msgspec.json.encode([row]))


@pytest.mark.parametrize(
    "row", [NODE, SERVICE, CHECK, ENTRY, SESSION], ids=lambda row: type(row).__name__
)
def test_the_samples_set_every_field(row):
    for field in msgspec.structs.fields(row):
        default = (
            field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        )
        # No response has the owner of a session.
        assert getattr(row, field.name) != default or field.name == "owner", field.name


def test_health_entries():
    response = listed(catalog_json.health_entry_json(NODE, SERVICE, [CHECK]))
    (entry,) = records.health_entries(response)
    assert (entry.node, entry.service, entry.checks) == (NODE, SERVICE, (CHECK,))


def test_instances_of_the_catalog():
    (entry,) = records.catalog_services(listed(catalog_json.catalog_service_json(NODE, SERVICE)))
    assert entry.service == SERVICE
    assert msgspec.structs.replace(entry.node, **INDEXES) == NODE  # the row has no node indexes


def test_keys():
    assert records.kv_entries(listed(kv_json(ENTRY))) == [ENTRY]


def test_sessions():
    assert records.sessions(listed(session_json(SESSION))) == [SESSION]
