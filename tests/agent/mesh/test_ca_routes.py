"""/v1/agent/connect: an agent with a real server."""

import asyncio
import base64
import io
import re
import tarfile
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import aiohttp
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from structlog.testing import capture_logs

from raftreg.client import ANY_STATUS, RegistryClient
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.errors import NoLeader, RaftregError
from raftreg.runtime.clock import ManualClock, SystemClock
from raftreg_agent.app import AgentApp
from raftreg_agent.mesh import certificates
from raftreg_agent.mesh.ca_routes import MatchedIntention, judge
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running, servers, settings_for

pytestmark = pytest.mark.usefixtures("virtual_time")

LEAF, ROOTS = "/v1/agent/connect/ca/leaf/web", "/v1/agent/connect/ca/roots"
CONFIG = "/v1/connect/ca/configuration"


async def get(client: RegistryClient, path: str, **params: Any) -> tuple[int, Any]:
    """Return index and JSON of a read."""
    wait_s = 30.0 if params else 0.0
    answer = await client.request("GET", path, params=params, wait_s=wait_s)
    return answer.index, answer.json()


async def test_a_leaf_with_its_key_is_kept_until_another_root_signs() -> None:
    """Asked again it is the same one; a rotation wakes those who wait, and they get a new one."""
    async with (
        registry() as found,
        running(agent_of(found)) as app,
        RegistryClient([app.http_address]) as client,
    ):
        index, leaf = await get(client, LEAF)
        certificate = x509.load_pem_x509_certificate(leaf["CertPEM"].encode())
        key = serialization.load_pem_private_key(leaf["PrivateKeyPEM"].encode(), None)
        assert certificate.public_key() == key.public_key()
        assert (await get(client, LEAF)) == (index, leaf)
        roots_index, roots = await get(client, ROOTS)
        assert leaf["ServiceURI"] == (f"spiffe://{roots['TrustDomain']}/ns/default/dc/dc1/svc/web")
        async with asyncio.TaskGroup() as tasks:
            next_leaf = tasks.create_task(get(client, LEAF, index=index, wait="30s"))
            next_roots = tasks.create_task(get(client, ROOTS, index=roots_index, wait="30s"))
            await client.request("PUT", CONFIG, json={"Rotate": True})
        assert next_leaf.result()[0] > index
        assert next_leaf.result()[1]["CertPEM"] != leaf["CertPEM"]
        active = next_roots.result()[1]["ActiveRootID"]
        assert active != roots["ActiveRootID"]
        _, other = await get(client, "/v1/agent/connect/ca/leaf/db")
        assert other["Service"] == "db"


async def test_a_clock_that_is_days_ahead_costs_the_servers_little() -> None:
    """The leaf looks old at once; another one would, too."""
    clock = ManualClock(SystemClock().wall() + 4 * 86_400)
    async with (
        registry() as found,
        running(agent_of(found), clock=clock) as app,
        RegistryClient([app.http_address]) as client,
    ):
        first = await get(client, LEAF)
        await get(client, "/v1/agent/connect/ca/leaf/other")
        assert first[1]["ClockAheadS"] == pytest.approx(4 * 86_400, abs=60)
        assert await get(client, LEAF) == first
        clock.advance(61.0)
        assert (await get(client, LEAF))[0] > first[0]


async def test_what_can_t_be_renewed_is_served_on(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leaf and roots answer when no server can be asked any more; a new leaf can't be had."""
    monkeypatch.setattr(certificates, "DEADLINE_S", 0.3)
    async with registry() as found:
        running_agent = running(agent_of(found))
        async with running_agent as app, RegistryClient([app.http_address]) as client:
            leaf, roots = await get(client, LEAF), await get(client, ROOTS)
            app.local.certificates._client = RegistryClient(["127.0.0.1:1"])  # nobody is there
            async with app.local.certificates._client:
                assert (await get(client, LEAF), await get(client, ROOTS)) == (leaf, roots)
                for path in (LEAF, ROOTS):
                    head = (await client.request("GET", f"{path}?cached")).headers
                    assert (head["X-Cache"], int(head["Age"]) >= 0) == ("HIT", True)
                with pytest.raises(RaftregError):
                    await client.request("GET", "/v1/agent/connect/ca/leaf/new", deadline_s=0.8)


class _SignsLate:
    """A client whose first requests for a certificate fail."""

    def __init__(self, client: RegistryClient, refusals: int) -> None:
        self.left = refusals
        self._client = client

    async def request(self, method: str, path: str, **options: Any) -> Any:
        """Send a request, or fail."""
        if method == "PUT" and self.left:
            self.left -= 1
            raise NoLeader("No cluster leader")
        return await self._client.request(method, path, **options)


async def test_a_renewal_that_failed_is_tried_again_while_somebody_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After a rotation, too, when the old leaf would last for days; it is told once."""
    monkeypatch.setattr(certificates, "RETRY_S", 0.01)
    with capture_logs() as logs:
        async with (
            registry() as found,
            running(agent_of(found)) as app,
            RegistryClient([app.http_address]) as client,
        ):
            await _renewed_late(app, client)
    assert [log["event"] for log in logs].count("leaf_not_renewed") == 1


async def _renewed_late(app: AgentApp, client: RegistryClient) -> None:
    index, _ = await get(client, LEAF)
    late = _SignsLate(app.local.certificates._client, 3)
    app.local.certificates._client = cast(RegistryClient, late)
    async with asyncio.TaskGroup() as tasks:
        renewed = tasks.create_task(get(client, LEAF, index=index, wait="30s"))
        await client.request("PUT", CONFIG, json={"Rotate": True})
    assert renewed.result()[0] > index
    assert late.left == 0


async def test_who_may_call_is_decided_by_intentions() -> None:
    """By the target's intentions, allowed without any, and never for another trust domain."""
    async with (
        registry() as found,
        running(agent_of(found)) as app,
        RegistryClient([app.http_address]) as client,
    ):
        _, leaf = await get(client, LEAF)

        async def judged(uri: str = leaf["ServiceURI"]) -> Any:
            body = {"Target": "db", "ClientCertURI": uri, "ClientCertSerial": "01:02"}
            return (await client.request("POST", "/v1/agent/connect/authorize", json=body)).json()

        assert (await judged())["Authorized"]
        pair = "/v1/connect/intentions/exact?source=web&destination=db"
        path, _, query = pair.partition("?")
        params = dict(part.split("=") for part in query.split("&"))
        await client.request("PUT", path, params=params, json={"Action": "deny"})
        verdict = await judged()
        assert not verdict["Authorized"]
        assert "DENY default/web => default/db" in verdict["Reason"]
        assert (await judged(leaf["ServiceURI"].replace("/web", "/api")))["Authorized"]
        stranger = await judged("spiffe://evil.consul/ns/default/dc/dc1/svc/web")
        assert not stranger["Authorized"]
        assert "external trust domain" in stranger["Reason"]


def test_a_caller_matches_an_intention_in_any_letter_case() -> None:
    """As in sidecars: otherwise a denied service could connect to others than sidecars."""
    intention = MatchedIntention("Web", "db", 9, action="deny")
    caller = ServiceIdentity("x.consul", "dc1", "web")
    assert not judge(caller, "db", [intention])["Authorized"]


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({}, "Target service must be specified"),
        ({"Target": "db"}, "not a valid Connect identifier"),
        ({"Target": "db", "ClientCertURI": "spiffe://x/y"}, "not a valid Connect identifier"),
        ({"Target": "db", "Colour": 1}, "unknown field"),
    ],
)
async def test_mistakes_are_named(body: dict[str, Any], text: str) -> None:
    """Before anybody is asked."""
    async with (
        servers() as (server,),
        running(settings_for(server)) as app,
        RegistryClient([app.http_address]) as client,
    ):
        path = "/v1/agent/connect/authorize"
        answer = await client.request("POST", path, json=body, accept=ANY_STATUS)
        assert (answer.status, text in answer.body.decode()) == (400, True), answer.body


class _NoSigner:
    """A client that returns roots, but no certificates."""

    async def request(self, method: str, path: str, **_: Any) -> Any:
        """Return the roots, or fail."""
        await asyncio.sleep(0)
        if method == "PUT":
            raise NoLeader("No cluster leader")
        roots = {"ActiveRootID": "a", "TrustDomain": "x.consul", "Roots": []}
        return SimpleNamespace(index=7, address="", json=lambda _: roots)


async def test_names_that_get_no_leaf_leave_nothing_behind() -> None:
    """Requests for ever new names must not make the agent grow."""
    client = cast(RegistryClient, _NoSigner())
    mesh = certificates.MeshCertificates(client, "dc1", ManualClock(), Random(1))
    asked = (mesh.leaf(f"web-{n // 2}") for n in range(20))
    failures = await asyncio.gather(*asked, return_exceptions=True)
    assert all(isinstance(failure, NoLeader) for failure in failures)
    assert not mesh._signing


async def test_the_authority_s_private_key_is_in_no_response_but_a_snapshot() -> None:
    """All documented reads of a server with its agent, for a caller who may do everything."""
    async with registry() as found, RegistryClient([found.address]) as client:
        await get(client, LEAF)
        active = found.machine.state.connect.active
        assert active is not None
        secret = active.key.value.splitlines()[1]
        document = (await client.request("GET", "/v1/openapi.json")).json()
        paths = [path for path, methods in document["paths"].items() if "get" in methods]
        assert {"/v1/connect/ca/configuration", "/v1/agent/self", "/v1/snapshot"} <= set(paths)
        async with aiohttp.ClientSession(f"http://{found.address}") as http:
            shown = [
                path
                for path in paths
                if await _has(http, re.sub(r"\{[^}]*\}", "web", path), secret.encode())
            ]
        assert shown == []
        archive = (await client.request("GET", "/v1/snapshot")).body
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            members = [files.extractfile(each) for each in files]
            assert any(secret.encode() in member.read() for member in members if member)


async def _has(http: aiohttp.ClientSession, path: str, text: bytes) -> bool:
    """Return whether a response has a text, plain or in base64. A stream is read for a moment."""
    body = b""
    with suppress(TimeoutError):
        async with asyncio.timeout(1.0), http.get(path) as response:
            async for part in response.content.iter_any():
                body += part
    encoded = [base64.b64encode(b" " * shift + text)[4:-4] for shift in range(3)]
    return any(each in body for each in (text, *encoded))


async def test_a_service_that_keeps_getting_no_leaf_is_a_problem() -> None:
    clock = ManualClock()
    mesh = certificates.MeshCertificates(cast(RegistryClient, _NoSigner()), "dc1", clock, Random(1))
    for _ in range(3):
        assert not list(mesh.problems())
        clock.advance(10)
        await asyncio.gather(mesh.leaf("web"), return_exceptions=True)
    (found,) = mesh.problems()
    assert ("for web: No cluster leader" in found.fact, found.warning) == (True, False)
