"""Reset of a side to its initial state, so that the chapters are independent."""

from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import msgspec

from tests.compat.sides import NODE, Side

#: Kinds of entries, in an order in which they can be deleted.
KINDS = (
    "ingress-gateway",
    "terminating-gateway",
    "service-router",
    "service-splitter",
    "service-resolver",
    "service-defaults",
    "proxy-defaults",
)
#: Path of each list, with method and path that remove one of its items.
_LISTED = (
    ("/v1/agent/services", "PUT", "/v1/agent/service/deregister/"),
    ("/v1/agent/checks", "PUT", "/v1/agent/check/deregister/"),
    ("/v1/session/list", "PUT", "/v1/session/destroy/"),
    ("/v1/query", "DELETE", "/v1/query/"),
    ("/v1/connect/intentions", "DELETE", "/v1/connect/intentions/"),
    *((f"/v1/config/{kind}", "DELETE", f"/v1/config/{kind}/") for kind in KINDS),
)

#: Consul's initial settings.
_AUTOPILOT = {
    "CleanupDeadServers": True,
    "LastContactThreshold": "200ms",
    "MaxTrailingLogs": 250,
    "ServerStabilizationTime": "10s",
}


def reset(side: Side) -> None:
    """Remove everything that requests of the table may have created.

    Raises:
        AssertionError: A removal failed.
    """
    side.close()  # a server may have ended the idle connection; the next request opens one
    for file in side.definitions.iterdir():
        file.unlink()
    for method, path, body in _removals(side):
        answer = side.request(method, path, body)
        # A sidecar goes with its service.
        assert answer.status in {200, 404}, (side.name, method, path, answer)
    side.kept = {"host": side.host}


def _removals(side: Side) -> Iterator[tuple[str, str, bytes | None]]:
    yield "PUT", "/v1/agent/reload", None
    yield "PUT", "/v1/agent/maintenance?enable=false", None
    yield "PUT", "/v1/operator/autopilot/configuration", msgspec.json.encode(_AUTOPILOT)
    yield "DELETE", "/v1/kv/?recurse", None
    for listed, method, path in _LISTED:
        found = _read(side, listed)
        keys = found if isinstance(found, dict) else [_key(row) for row in found]
        for key in keys:
            yield method, path + quote(key, safe=""), None
    for node in _read(side, "/v1/catalog/nodes"):
        if node["Node"] != NODE:
            yield "PUT", "/v1/catalog/deregister", msgspec.json.encode({"Node": node["Node"]})


def _key(row: dict[str, Any]) -> str:
    """Return the id of a row, or the name of a configuration entry."""
    return str(row["ID"] if "ID" in row else row["Name"])


def _read(side: Side, path: str) -> Any:
    answer = side.request("GET", path)
    assert answer.status == 200, (side.name, path, answer)
    return msgspec.json.decode(answer.body)
