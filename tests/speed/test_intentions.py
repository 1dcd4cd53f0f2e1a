"""A request about one intention costs three servers the same beside ten times as many."""

import json
from typing import Any

from tests.speed.rig import ROUNDS, new_rig

PREFIX = "/v1/connect/intentions"
PAIR = "source=web&destination=s7"


def request(method: str, target: str, body: Any = None) -> bytes:
    """Return a request with a JSON body, or without any."""
    data = b"" if body is None else json.dumps(body).encode()
    return (
        f"{method} {target} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(data)}\r\n\r\n".encode()
        + data
    )


def bytecodes(size: int) -> int:
    """Count a write, a check, a match and a read, beside this many entries and sources."""

    def entry(name: str, sources: list[str]) -> dict[str, Any]:
        allowed = [{"Name": each, "Action": "allow"} for each in sources]
        return {"Write": {"Kind": "service-intentions", "Name": name, "Sources": allowed}}

    names = [f"s{number}" for number in range(size)]
    writes = [entry("db", names), *(entry(name, ["web"]) for name in names)]
    with new_rig() as rig:
        leader = rig.leader()
        clients = [rig.connect(leader) for _ in range(4)]
        rig.ask(clients[0], request("PUT", "/v1/mesh/config", {"Operations": writes}))
        for number in ROUNDS:
            new = {"SourceName": f"new{number}", "DestinationName": "db", "Action": "allow"}
            requests = (
                request("POST", PREFIX, new),
                request("GET", f"{PREFIX}/check?{PAIR}"),
                request("GET", f"{PREFIX}/match?by=destination&name=s7&name=s8"),
                request("GET", f"{PREFIX}/exact?{PAIR}"),
            )
            rig.ask_all(dict(zip(clients, requests, strict=True)), counted=True)
        return rig.cheapest().total()


def test_requests_about_one_intention_do_not_grow_with_the_others() -> None:
    assert bytecodes(1000) < 1.05 * bytecodes(100)
