"""The kinds of requests with which a program floods its agent."""

from collections.abc import Callable
from typing import Final, Literal, NamedTuple

import msgspec

from bench.generator import requests
from bench.generator.dns_queries import query_of

#: Stands for the index of the last response on the connection.
INDEX: Final = "LAST_INDEX"
LARGE_VALUE: Final = bytes(512 * 1024)
PIPELINED: Final = 100


class FloodJob(msgspec.Struct, frozen=True):
    """A flood of `FLOODS`, and where to send it."""

    name: str
    host: str
    port: int
    connections: int
    seconds: float


class Flood(NamedTuple):
    """Each connection sends its bytes again as soon as it has all responses.

    Attributes:
        request: Returns the bytes of a connection, by its number.
        transport: Of HTTP, or of DNS.
        responses: Number of responses to these bytes.
        wakes: The watched keys and services change meanwhile.
        is_past_limit: Open more connections than the agent allows.
    """

    request: Callable[[int], bytes]
    transport: Literal["http", "udp", "tcp"] = "http"
    responses: int = 1
    wakes: bool = False
    is_past_limit: bool = False


def _get(path: str, field: str = "", times: int = 1) -> Callable[[int], bytes]:
    end = f"{field}\r\n\r\n".encode() if field else b"\r\n"
    return lambda n: (requests.get("x", path.format(n=n))[:-2] + end) * times


def _put(path: str, body: bytes = b"") -> Callable[[int], bytes]:
    request = requests.put("x", path, body)
    return lambda _: request


def _registration(n: int) -> bytes:
    body = msgspec.json.encode({"Name": "many", "ID": f"many-{n % 500}", "Port": n + 1})
    return requests.put("x", "/v1/agent/service/register", body)


def _xds(_: int) -> bytes:
    body = msgspec.json.encode({"node": {"id": "app-sidecar-proxy", "cluster": "app"}})
    return b"POST" + requests.put("x", "/v3/discovery:clusters", body).removeprefix(b"PUT")


def _unknown_name(n: int) -> bytes:
    return query_of(f"tag.unknown-{n}.service.consul", "SRV", n)


def _framed(query: bytes) -> bytes:
    """Return a DNS query as it is sent by TCP."""
    return len(query).to_bytes(2) + query


_CACHED: Final = "/v1/health/service/s0?cached"
_SERVICES: Final = "/v1/health/service/s{n}"
_EVENTS: Final = "Accept: text/event-stream"
FLOODS: Final = {
    "watches of one key": Flood(_get(f"/v1/kv/w/0/k?index={INDEX}"), wakes=True),
    "watches of different keys": Flood(_get(f"/v1/kv/w/{{n}}/k?index={INDEX}"), wakes=True),
    "watches of different services": Flood(_get(f"{_SERVICES}?index={INDEX}"), wakes=True),
    "watches of a large service": Flood(
        _get(f"/v1/health/service/large?index={INDEX}"), wakes=True
    ),
    "streams of prefixes": Flood(_get("/v1/kv/w/{n}/?recurse", _EVENTS), wakes=True),
    "streams of services": Flood(_get(_SERVICES, _EVENTS), wakes=True),
    "xDS": Flood(_xds),
    "cached lookups": Flood(_get(f"{_SERVICES}?cached")),
    "default lookups": Flood(_get(_SERVICES)),
    "filtered lists": Flood(_get("/v1/catalog/node/other?stale&filter=Port!={n}")),
    "key reads": Flood(_get("/v1/kv/w/{n}/k")),
    "key writes": Flood(_put("/v1/kv/written", b"v")),
    "transactions": Flood(_put("/v1/txn", b'[{"KV": {"Verb": "set", "Key": "written"}}]')),
    "large reads": Flood(_get("/v1/kv/large")),
    "large writes": Flood(_put("/v1/kv/large", LARGE_VALUE)),
    "TTL passes": Flood(_put("/v1/agent/check/pass/flood")),
    "metrics": Flood(_get("/v1/agent/metrics?format=prometheus")),
    "pipelined lookups": Flood(_get(_CACHED, times=PIPELINED), responses=PIPELINED),
    "pipelined, not fast": Flood(_get("/v1/agent/checks", times=PIPELINED), responses=PIPELINED),
    "new connections": Flood(_get(_CACHED, "Connection: close")),
    "idle, past the limit": Flood(lambda _: b"", is_past_limit=True),
    "watches, past the limit": Flood(_get(f"{_CACHED}&index={INDEX}"), is_past_limit=True),
    "DNS by UDP": Flood(_unknown_name, "udp"),
    "DNS by TCP": Flood(lambda n: _framed(_unknown_name(n)) * PIPELINED, "tcp", PIPELINED),
    "registrations": Flood(_registration),
}
