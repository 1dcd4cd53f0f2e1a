"""The description of the API: whole, well-formed, and served."""

import aiohttp
import pytest
import schemathesis

from raftreg.core.commands import CatalogVerb, KVVerb
from raftreg.core.txn import OPERATIONS_MAX
from raftreg.http.access.permissions import UNDECLARED
from raftreg.http.operation import needs_of, operation_of
from tests.cli.conftest import Dev
from tests.openapi.document import application, document

#: What agents and servers say to each other is no part of the API, and neither are the files of the
#: web page; what Envoy says is its own.
BETWEEN_OURSELVES = ("/v1/internal/", "/v3/discovery:", "/ui")
PUBLIC_ALL_THE_SAME = ("/v1/internal/ui/",)


@pytest.mark.short
def test_every_route_is_described() -> None:
    """Each route has a description of its parameters and responses."""
    silent = [
        f"{route.method} {path}"
        for route in application().router.routes()
        if route.method not in {"HEAD", "*"} and operation_of(route.handler) is None
        if not (path := route.resource.canonical).startswith(BETWEEN_OURSELVES)
        or path.startswith(PUBLIC_ALL_THE_SAME)
    ]
    assert silent == []


@pytest.mark.short
def test_every_route_declares_a_permission() -> None:
    """This includes internal routes. A forgotten declaration would need `acl:write`."""
    silent = [
        f"{route.method} {route.resource.canonical if route.resource else ''}"
        for route in application().router.routes()
        if needs_of(route.handler) is UNDECLARED
    ]
    assert silent == []


def test_the_document_is_well_formed() -> None:
    """It is valid OpenAPI 3.1, all references resolve, and ids of operations are unique."""
    made = document()
    schemathesis.openapi.from_dict(made).validate()
    ids = [each["operationId"] for path in made["paths"].values() for each in path.values()]
    assert len(set(ids)) == len(ids)
    schemas = made["components"]["schemas"]
    assert schemas["KVJson"]["properties"]["Value"] == {
        "anyOf": [{"type": "string"}, {"type": "null"}]
    }


def test_transactions_are_described_completely() -> None:
    """The document has all verbs, the TTL of keys, and the limit of operations."""
    made = document()
    schemas = made["components"]["schemas"]
    on_keys = schemas["KVOperationBody"]["properties"]
    assert set(on_keys["Verb"]["enum"]) == {verb.value for verb in KVVerb}
    assert "TTL" in on_keys
    on_nodes = schemas["NodeOperationBody"]["properties"]
    assert set(on_nodes["Verb"]["enum"]) == {verb.value for verb in CatalogVerb}
    body = made["paths"]["/v1/txn"]["put"]["requestBody"]["content"]["application/json"]
    assert body["schema"]["maxItems"] == OPERATIONS_MAX


def test_sessions_can_depend_on_service_checks() -> None:
    """The body of a new session has the same kinds of checks as the response."""
    schemas = document()["components"]["schemas"]
    checks = {"NodeChecks", "ServiceChecks"}
    assert checks <= schemas["SessionBody"]["properties"].keys()
    assert checks <= schemas["SessionJson"]["properties"].keys()


async def test_it_is_served(dev: Dev) -> None:
    """A running server serves it as JSON, with its own version."""
    async with (
        aiohttp.ClientSession() as http,
        http.get(f"http://{dev.http}/v1/openapi.json") as answer,
    ):
        served = await answer.json()
    assert served["openapi"].startswith("3.1.")
    assert served["paths"].keys() == document()["paths"].keys()
