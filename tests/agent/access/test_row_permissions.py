"""The token of a service changes no other service of its host, and learns no ids of others."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple

import aiohttp
import pytest

from raftreg.model import Status
from raftreg_agent.registration.state import LocalState
from tests.agent.registry import registry
from tests.server.access_rig import MANAGEMENT, by, token, turn_on

WEB = 'service_prefix "web" { policy = "write" }'


class Host(NamedTuple):
    """A host with the service `db`.

    Attributes:
        put: Sends a request below `/v1/agent/` with a token; returns status and body.
        web: Token of the services `web…`.
        writer: Token that may write all sessions and the node `near`, and read nothing else.
    """

    put: Callable[..., Awaitable[tuple[int, str]]]
    state: LocalState
    web: str
    writer: str


@pytest.fixture
async def host(session: aiohttp.ClientSession) -> AsyncIterator[Host]:
    """Run a server, whose agent has the same routes as others."""
    async with registry() as found:

        async def put(path: str, secret: str, body: Any = None) -> tuple[int, str]:
            url = f"http://{found.address}/v1/agent/{path}"
            async with session.put(url, json=body, **by(secret)) as answer:
                return answer.status, await answer.text()

        await turn_on(found)
        check = {"CheckID": "service:web-sidecar-proxy:1", "TTL": "1h", "Status": "passing"}
        db = {"ID": "store-1", "Name": "db", "Check": check}
        assert await put("service/register", MANAGEMENT, db) == (200, "")
        writer = 'session_prefix "" { policy = "write" } node "near" { policy = "write" }'
        yield Host(
            put, found.local.state, await token(found, WEB), await token(found, writer, "writer")
        )


@pytest.mark.parametrize(
    ("more", "status"),
    [
        ({"Check": {"ServiceID": "store-1", "TTL": "1h"}}, 403),
        ({"Check": {"ServiceID": "x", "CheckID": "_service_maintenance:x", "TTL": "1h"}}, 403),
        ({"Check": {"AliasService": "store-2"}}, 403),
        ({"Check": {"CheckID": "_node_maintenance", "TTL": "1h"}}, 403),
        ({"Check": {"CheckID": "_service_maintenance:store-1", "TTL": "1h"}}, 403),
        ({"Check": {"CheckID": "serfHealth", "TTL": "1h"}}, 403),
        ({"Port": 80, "Connect": {"SidecarService": {}}}, 403),
    ],
)
async def test_the_checks_of_a_registration_need_their_own_permissions(
    host: Host, more: dict[str, Any], status: int
) -> None:
    """They may name another instance, one that comes later, or the id of another check."""
    before = dict(host.state.checks)
    assert (await host.put("service/register", host.web, {"Name": "web"} | more))[0] == status
    assert (host.state.checks, "web" in host.state.services) == (before, False)


async def test_a_check_of_a_missing_instance_belongs_to_the_registered_one(host: Host) -> None:
    body = {"Name": "web", "Check": {"CheckID": "c", "ServiceID": "store-2", "TTL": "1h"}}
    assert await host.put("service/register", host.web, body) == (200, "")
    assert host.state.checks["c"].definition.service_id == "web"


async def test_maintenance_replaces_a_check_with_its_id(host: Host) -> None:
    """Earlier versions let a service register it, and the agent has stored it."""
    check = {"CheckID": "_node_maintenance", "TTL": "1h", "Status": "passing"}
    assert (await host.put("service/register", MANAGEMENT, {"Name": "web", "Check": check}))[
        0
    ] == 200
    assert await host.put("maintenance?enable=true", MANAGEMENT) == (200, "")
    status, _, in_maintenance = host.state.health_of("store-1")
    assert (status, in_maintenance) == (Status.CRITICAL, True)


@pytest.mark.parametrize(
    "path",
    [
        "service/deregister/db",
        "check/deregister/service:web-sidecar",
        "check/pass/service:web-sidecar",
    ],
)
async def test_only_readable_ids_are_suggested(host: Host, path: str) -> None:
    """The error for an unknown id names similar ones."""
    assert "Did you mean" in (await host.put(path, MANAGEMENT))[1]
    status, text = await host.put(path, host.web)
    assert (status, "Did you mean" in text) == (404, False)


FAR = {
    "Node": "far.example.test",
    "Address": "10.0.0.9",
    "Service": {"ID": "db-9", "Service": "db"},
    "Check": {"CheckID": "alive-9", "Name": "Alive", "ServiceID": "db-9", "Status": "passing"},
}
ELSEWHERE = 'That ID is registered at another node, "far.example.test".'


@pytest.mark.parametrize(
    ("path", "body", "start"),
    [
        ("check/pass/alive-9", None, 'Unknown check ID "alive-9"'),
        ("check/update/alive-9", {"Status": "passing"}, 'Unknown check ID "alive-9"'),
        ("check/deregister/alive-9", None, 'Unknown check ID "alive-9"'),
        ("service/deregister/db-9", None, 'Unknown service ID "db-9"'),
        ("service/maintenance/db-9?enable=true", None, 'Unknown service ID "db-9"'),
        (
            "check/register",
            {"Name": "c", "TTL": "1h", "ServiceID": "db-9"},
            'ServiceID "db-9" does',
        ),
    ],
)
async def test_the_node_of_an_id_is_named_if_it_is_readable(
    host: Host, path: str, body: Any, start: str
) -> None:
    assert (await host.put("../catalog/register", MANAGEMENT, FAR))[0] == 200
    for secret, is_named in ((MANAGEMENT, True), (host.web, False)):
        status, text = await host.put(path, secret, body)
        assert (status, text.startswith(start)) == (404, True), text
        assert (text.endswith(ELSEWHERE), "far" in text) == (is_named, is_named)


async def test_refused_sessions_and_catalog_checks_name_a_readable_cause(host: Host) -> None:
    near, node = {"Node": "near", "Address": "10.0.0.8"}, 'the node "far.example.test"?'
    for row in (FAR, near):
        assert (await host.put("../catalog/register", MANAGEMENT, row))[0] == 200

    def checked(node: str, check: str) -> dict[str, Any]:
        return {"Node": node, "NodeChecks": [check]}

    def of(row: dict[str, Any], service_id: str) -> dict[str, Any]:
        return row | {"Service": None, "Check": {"Name": "c", "ServiceID": service_id}}

    for path, body, start, end in (
        ("session/create", {"Node": "FAR"}, "Missing node registration", node),
        ("session/create", {"Node": "10.0.0.9"}, "Missing node registration", node),
        ("session/create", {"Node": "10.0.0.7"}, "Missing node registration", "registration"),
        ("session/create", {"Node": "near"}, "Missing check 'serfHealth'", '"NodeChecks": [].'),
        ("session/create", checked("near", "alive-9"), "Missing check 'alive-9'", ELSEWHERE),
        ("session/create", checked("far.example.test", "Alive"), "Missing check", '"alive-9"?'),
        ("catalog/register", of(near, "db-9"), "Missing service registration", ELSEWHERE),
        ("catalog/register", of(FAR, "db"), "Missing service registration", '"db-9"?'),
    ):
        status, text = await host.put(f"../{path}", MANAGEMENT, body)
        assert (status, text.startswith(start), text.endswith(end)) == (500, True, True), text
        text = (await host.put(f"../{path}", host.writer, body))[1]
        assert ("another node" in text, "Did you mean" in text) == (False, False), text
