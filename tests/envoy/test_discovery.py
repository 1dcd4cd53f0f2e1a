"""The agent's side of Envoy's discovery protocol."""

from typing import Any

import msgspec
import pytest

from raftreg.config.addresses import is_loopback_ip
from raftreg_agent.mesh.xds.refusal import is_local
from tests.envoy.environment import Sidecar

NODE: dict[str, Any] = {"id": "caller-envoy-sidecar-proxy", "cluster": "caller-envoy"}


async def ask(sidecar: Sidecar, kind: str, body: bytes) -> tuple[int, bytes]:
    """Return status and body of a response."""
    url = f"http://{sidecar.environment.agent.http_address}/v3/discovery:{kind}"
    async with sidecar.environment.http.post(url, data=body) as answer:
        return answer.status, await answer.read()


@pytest.mark.asyncio(loop_scope="session")
@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"", b"decode failed"),
        (b"[1]", b"decode failed"),
        (b"{}", b"node.cluster is required"),
        (b'{"node": {"cluster": 1}}', b"decode failed"),
        (b'{"node": {"cluster": "a", "metadata": {"upstreams": ["b"]}}}', b'like "api:9191"'),
        (b'{"node": {"cluster": "a", "metadata": {"upstreams": [1]}}}', b'like "api:9191"'),
        (
            msgspec.json.encode({"node": NODE, "resource_names": ["x"] * 2000}),
            b"resource_names: at most",
        ),
    ],
)
async def test_bad_requests_are_told_why(
    shared: dict[str, Sidecar], body: bytes, text: bytes
) -> None:
    """Nothing waits and nothing breaks."""
    status, told = await ask(shared["envoy"], "clusters", body)
    assert status == 400
    assert text in told


@pytest.mark.asyncio(loop_scope="session")
async def test_certificates_are_given_to_this_host(shared: dict[str, Sidecar]) -> None:
    """By the loopback interface alone."""
    asked = msgspec.json.encode({"node": NODE, "resource_names": ["leaf"]})
    status, body = await ask(shared["envoy"], "secrets", asked)
    assert status == 200
    assert b"PRIVATE KEY" in body


def test_who_is_local() -> None:
    """Addresses of the loopback interface; names may lead anywhere."""
    assert is_loopback_ip("127.8.0.1")
    assert not is_loopback_ip("10.0.0.1")
    assert not is_loopback_ip("localhost")
    assert is_local("[::1]:19000")
    assert not is_local("10.0.0.1:19000")
    assert not is_local("x:y:z")
