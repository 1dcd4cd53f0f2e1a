"""Each permission opens the same requests as in Consul, and the same rows of lists.

One server of each kind gets the same data, and tokens with one rule each.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from tests.compat.sides import Side, both

POLICIES: Final = ("deny", "allow")
RULES: Final = {
    "deny": (
        'key "a/x" { policy = "read" }',
        'key_prefix "a/" { policy = "write" }',
        'key_prefix "" { policy = "read" } key "a/x" { policy = "deny" }',
        'service "web" { policy = "read" }',
        'service "web" { policy = "write" }',
        'service "db" { policy = "read" intentions = "write" }',
        'node "n1" { policy = "read" }',
        'node "n1" { policy = "write" }',
        'node_prefix "" { policy = "read" } service "web" { policy = "read" }',
        'agent_prefix "" { policy = "read" }',
        'session_prefix "" { policy = "write" }',
        'event "deploy" { policy = "write" }',
        'query "q" { policy = "read" }',
        'operator = "write"',
        'acl = "read"',
    ),
    "allow": (
        "",
        'key "a/x" { policy = "deny" }',
        'service "web" { policy = "deny" }',
        'node_prefix "" { policy = "read" }',
        'agent_prefix "" { policy = "deny" }',
        'operator = "deny"',
    ),
}
READS: Final = (
    *("kv/a/x", "kv/a/none", "kv/a?recurse", "kv/?keys"),
    *("catalog/services", "catalog/nodes", "catalog/service/db", "catalog/node/n1"),
    *("health/service/db", "health/node/n1", "health/checks/web", "health/state/any"),
    *("session/list", "session/node/n1", "query", "query/q/execute", "event/list"),
    *("connect/intentions", "connect/intentions/match?by=destination&name=db"),
    *("connect/intentions/check?source=web&destination=db", "connect/ca/roots"),
    *("config/service-defaults", "config/proxy-defaults/global", "discovery-chain/web"),
    *("operator/raft/configuration", "operator/autopilot/configuration", "status/leader"),
    *("agent/self", "agent/members", "agent/services", "agent/metrics", "agent/host"),
    *("agent/connect/ca/leaf/web", "acl/tokens", "acl/roles", "snapshot"),
    *("coordinate/node/n1", "internal/ui/nodes"),
)
NODE: Final = {"Node": "n1", "Address": "10.0.0.1"}
PROXY: Final = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "db"}}
WRITES: Final[tuple[tuple[str, str, Any], ...]] = (
    ("PUT", "kv/a/x", 1),
    ("DELETE", "kv/a/zz?recurse", None),
    ("PUT", "txn", [{"KV": {"Verb": "get", "Key": "a/x"}}]),
    ("PUT", "txn", [{"Node": {"Verb": "get", "Node": {"Node": "n1"}}}]),
    ("PUT", "txn", [{"Service": {"Verb": "get", "Node": "n1", "Service": {"ID": "web"}}}]),
    ("PUT", "catalog/register", NODE),
    ("PUT", "catalog/register", NODE | {"Service": {"Service": "web"}}),
    ("PUT", "catalog/register", NODE | {"Service": {"Service": "web", "ID": "p", **PROXY}}),
    ("PUT", "agent/service/register", {"Name": "web"}),
    ("PUT", "session/create", {"Node": "n1", "Checks": []}),
    ("PUT", "event/fire/deploy", None),
    ("PUT", "config", {"Kind": "service-defaults", "Name": "web", "Protocol": "tcp"}),
    ("PUT", "config", {"Kind": "proxy-defaults", "Name": "global"}),
    ("PUT", "config", {"Kind": "service-resolver", "Name": "web", "Redirect": {"Service": "db"}}),
    ("PUT", "agent/reload", None),
    ("PUT", "agent/maintenance?enable=false", None),
    ("PUT", "acl/token", {}),
)


def ask(side: Side, method: str, path: str, body: Any = None, secret: str = "") -> tuple[int, Any]:
    """Send a request with a token, or with that of the administrator; return status and body."""
    data = None if body is None else msgspec.json.encode(body)
    headers = {"X-Consul-Token": secret or side.kept["secret"]}
    answer = side.request(method, f"/v1/{path}", data, headers)
    try:
        return answer.status, msgspec.json.decode(answer.body)
    except msgspec.DecodeError:
        return answer.status, None


def _is_enforced(side: Side) -> bool:
    """Bootstrap a side."""
    answer = side.request("PUT", "/v1/acl/bootstrap")
    if answer.status == 200:
        side.kept["secret"] = msgspec.json.decode(answer.body)["SecretID"]
    return "secret" in side.kept


def fill(side: Side) -> None:
    """Write the same data to a side."""
    for node in ("n1", "n2"):
        for service in ("web", "db"):
            check = {"CheckID": f"c-{service}", "ServiceID": service, "Status": "passing"}
            row = NODE | {"Node": node, "Service": {"Service": service}, "Check": check}
            assert ask(side, "PUT", "catalog/register", row)[0] == 200
    for key in ("a/x", "a/y", "b"):
        ask(side, "PUT", f"kv/{key}", 1)
    ask(side, "POST", "query", {"Name": "q", "Service": {"Service": "web"}})
    intention = {"SourceName": "web", "DestinationName": "db", "Action": "allow"}
    ask(side, "POST", "connect/intentions", intention)
    # With the default policy `deny`, raftreg has this intention already.
    default = {"SourceName": "*", "DestinationName": "*", "Action": "deny"}
    ask(side, "POST", "connect/intentions", default)
    for method, path, body in WRITES[:-1]:
        ask(side, method, path, body)


def outcomes(side: Side, rules: str) -> Iterator[tuple[str, object]]:
    """Return the result of each request with a token for these rules: refused, or a row count."""
    status, policy = ask(
        side, "PUT", "acl/policy", {"Name": f"p{abs(hash(rules))}", "Rules": rules}
    )
    assert status == 200
    _, token = ask(side, "PUT", "acl/token", {"Policies": [{"ID": policy["ID"]}]})
    for method, path, body in (*(("GET", path, None) for path in READS), *WRITES):
        status, found = ask(side, method, path, body, token["SecretID"])
        if isinstance(found, dict) and "Results" in found:
            found = found["Results"]
        rows = len(found) if isinstance(found, list) and "coordinate" not in path else None
        yield f"{method} {path} {body or ''}", "refused" if status == 403 else rows


@pytest.mark.parametrize("default", POLICIES)
def test_a_rule_opens_the_same_requests(tmp_path: Path, default: str) -> None:
    """The default policy decides about what no rule mentions, but never about access control."""
    settings = f'acl {{ enabled = true default_policy = "{default}" }}'
    with both(tmp_path, settings, _is_enforced) as sides:
        for side in sides:
            fill(side)
        found = []
        for rules in RULES[default]:
            real, ours = (dict(outcomes(side, rules)) for side in sides)
            found += [
                f"{rules}: {request}\n    consul: {real[request]}, raftreg: {ours[request]}"
                for request in real
                if real[request] != ours[request]
            ]
    assert not found, "\n".join(found)
