"""Builds the bytes of all requests before the measurement begins."""

import base64
from collections.abc import Callable, Iterator, Sequence
from itertools import count, cycle
from typing import Any

import msgspec

from bench.generator.jobs import Job

#: Number of different requests of each connection; they repeat in the same order.
REQUESTS_PER_CONNECTION = 200
#: So many that no proxy finds a head in its cache.
_TRACES_PER_CONNECTION = 2_000
#: Number of instances that each connection registers at an agent: with 64 connections, 512.
INSTANCES_PER_CONNECTION = 8
#: Number of instances of `catalog_fill` on a node.
INSTANCES_PER_NODE = 100
#: Limit of a transaction, in Consul and in raftreg.
OPERATIONS_MAX = 64
#: So long that no check expires during a benchmark.
TTL = "30m"
TRANSACTION_KEYS = 10
LIST_KEYS = 1000
#: Kinds whose requests have failed unless the response is `true`.
CONDITIONAL = frozenset({"cas", "lock"})
#: Stands for the number of a request, in kinds whose requests must not repeat.
_SERIAL = b"<serial>"
_OF_BROWSER = (
    b"GET /products/%d HTTP/1.1\r\nHost: shop.test\r\n"
    b"User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0\r\n"
    b"Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8\r\n"
    b"Accept-Encoding: gzip, deflate, br, zstd\r\nAccept-Language: en-US,en;q=0.5\r\n"
    b"Cookie: session=%032x\r\nReferer: https://shop.test/\r\nVia: 2.0 Caddy\r\n"
    b"X-Forwarded-For: %d.7.%d.%d\r\nX-Forwarded-Host: shop.test\r\n"
    b"X-Forwarded-Proto: https\r\n\r\n"
)


def put(host: str, path: str, body: bytes) -> bytes:
    """Return a PUT request."""
    return _request("PUT", host, path, body)


def get(host: str, path: str) -> bytes:
    """Return a GET request."""
    return _request("GET", host, path, b"")


def _request(method: str, host: str, path: str, body: bytes) -> bytes:
    length = f"Content-Length: {len(body)}\r\n" if method != "GET" else ""
    return f"{method} {path} HTTP/1.1\r\nHost: {host}\r\n{length}\r\n".encode() + body


def with_token(message: bytes, token: str) -> bytes:
    """Return a request with a token; for "" the same request."""
    if not token:
        return message
    return message.replace(b"\r\n\r\n", b"\r\nX-Consul-Token: %b\r\n\r\n" % token.encode(), 1)


def kv_puts(host: str, connection: int, value_bytes: int) -> list[bytes]:
    """Return writes of keys that no other connection writes."""
    value = b"v" * value_bytes
    return [
        put(host, f"/v1/kv/bench/{connection}/{i}", value) for i in range(REQUESTS_PER_CONNECTION)
    ]


def kv_overwrites(host: str, connection: int, value_bytes: int) -> list[bytes]:
    """Return writes that each change the value of a key, unlike a repetition of `kv_puts`."""
    return [
        put(host, f"/v1/kv/bench/{connection}/{i % 20}", b"%*d" % (value_bytes, i))
        for i in range(REQUESTS_PER_CONNECTION)
    ]


def kv_gets(host: str, connection: int, keys: int, query: str) -> list[bytes]:
    """Return reads of some of the first `keys` keys that `kv_fill` writes; query: "" or
    "?stale".
    """
    first = connection * REQUESTS_PER_CONNECTION
    return [
        get(host, f"/v1/kv/fill/{(first + i) % keys:08}{query}")
        for i in range(REQUESTS_PER_CONNECTION)
    ]


def _check_and_set(job: Job, connection: int) -> list[bytes]:
    """Return a write that creates a key unless it exists, with `_SERIAL` in the key.

    Any other index would need a read before each write.
    """
    key = f"bench/cas/{connection}-{job.salt}/{_SERIAL.decode()}"
    return [put(job.address, f"/v1/kv/{key}?cas=0", b"v" * job.value_bytes)]


def _locks(job: Job, connection: int) -> list[bytes]:
    """Return the requests that acquire and release a lock for which nobody else asks."""
    path = f"/v1/kv/bench/lock/{connection}-{job.salt}"
    return [
        put(job.address, f"{path}?{verb}={job.session}", b"v" * job.value_bytes)
        for verb in ("acquire", "release")
    ]


def _transactions(job: Job, connection: int) -> list[bytes]:
    """Return transactions that each change the values of `TRANSACTION_KEYS` keys."""
    made = []
    for i in range(REQUESTS_PER_CONNECTION):
        value = base64.b64encode(b"%*d" % (job.value_bytes, i)).decode()
        operations = [
            {"KV": {"Verb": "set", "Key": f"bench/txn/{connection}/{key}", "Value": value}}
            for key in range(TRANSACTION_KEYS)
        ]
        made.append(put(job.address, "/v1/txn", msgspec.json.encode(operations)))
    return made


def _lists(job: Job, connection: int) -> list[bytes]:
    """Return reads of each `LIST_KEYS` keys of `kv_fill`; each connection begins at others."""
    lists = job.keys // LIST_KEYS
    return [
        get(job.address, f"/v1/kv/fill/{(connection + i) % lists:05}?recurse") for i in range(lists)
    ]


def _changed_lists(job: Job, connection: int) -> list[bytes]:
    """Return writes of a key, each followed by its list, which no other connection reads."""
    prefix = f"/v1/kv/fill/{connection:05}"
    return [
        request
        for i in range(REQUESTS_PER_CONNECTION // 2)
        for request in (
            put(job.address, f"{prefix}{i % 10}00", b"%*d" % (job.value_bytes, i)),
            get(job.address, f"{prefix}?recurse"),
        )
    ]


def catalog_registrations(host: str, connection: int, salt: str) -> list[bytes]:
    """Return registrations of a node with a service and a check; `salt` makes them differ from an
    earlier run.
    """
    return [
        put(host, "/v1/catalog/register", msgspec.json.encode(_catalog_body(connection, i, salt)))
        for i in range(REQUESTS_PER_CONNECTION)
    ]


def _catalog_body(connection: int, number: int, salt: str) -> dict[str, Any]:
    """Return a registration. A new `salt` changes its tags, so that a repeated one is a change."""
    name = f"external-{connection}-{number}"
    return {
        "Node": name,
        "Address": f"10.{connection % 256}.{number // 256}.{number % 256}",
        "Service": {
            "ID": f"web-{connection}-{number}",
            "Service": f"web-{connection}",
            "Tags": ["v1", salt],
            "Port": 8080,
        },
        "Check": {
            "CheckID": f"service:web-{connection}-{number}",
            "Name": "up",
            "Status": "passing",
            "ServiceID": f"web-{connection}-{number}",
        },
    }


def agent_registrations(host: str, connection: int, salt: str) -> list[bytes]:
    """Return registrations of services on the agent's own host, repeated with other content.

    The number of instances is limited, since a host runs tens or hundreds of them, not tens of
    thousands.
    """
    return [
        put(
            host,
            "/v1/agent/service/register",
            msgspec.json.encode(
                {
                    "ID": f"app-{connection}-{i % INSTANCES_PER_CONNECTION}",
                    "Name": f"app-{connection}",
                    "Tags": ["v1", salt],
                    "Port": 9000 + i,
                }
            ),
        )
        for i in range(REQUESTS_PER_CONNECTION)
    ]


def ttl_registrations(host: str, connections: int) -> list[bytes]:
    """Return registrations of instances with a TTL check, for the `heartbeats` of all
    connections.
    """
    return [
        put(
            host,
            "/v1/agent/service/register",
            msgspec.json.encode(
                {
                    "ID": f"beat-{connection}-{i}",
                    "Name": f"beat-{connection}",
                    "Port": 9000 + i,
                    "Check": {"TTL": TTL, "Status": "passing"},
                }
            ),
        )
        for connection in range(connections)
        for i in range(INSTANCES_PER_CONNECTION)
    ]


def heartbeats(host: str, connection: int) -> list[bytes]:
    """Return requests that report TTL checks as passing."""
    return [
        put(host, f"/v1/agent/check/pass/service:beat-{connection}-{i}", b"")
        for i in range(INSTANCES_PER_CONNECTION)
    ]


def service_fill(host: str, name: str, instances: int) -> list[bytes]:
    """Return registrations of instances of one service, each on its own node with a
    passing check.
    """
    return [
        put(host, "/v1/catalog/register", msgspec.json.encode(instance(name, number)))
        for number in range(instances)
    ]


def instance(name: str, number: int, tag: str = "v1") -> dict[str, Any]:
    """Return the body that registers an instance of `service_fill`, or changes its tag."""
    address = f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"
    return {
        "Node": f"node-{number:06}",
        "Address": address,
        "Service": {
            "ID": f"{name}-{number}",
            "Service": name,
            "Tags": [tag, "http"],
            "Meta": {"version": "1.4.2"},
            "Address": address,
            "Port": 8000 + number % 1000,
        },
        "Check": {
            "CheckID": f"service:{name}-{number}",
            "Name": f"Service '{name}' check",
            "Status": "passing",
            "ServiceID": f"{name}-{number}",
            "Output": "HTTP GET http://10.0.0.1:8000/health: 200 OK",
        },
    }


def catalog_fill(host: str, instances: int, per_service: int) -> list[bytes]:
    """Return transactions that fill a catalog with instances, each with a check, on a hundredth as
    many nodes. Each service has `per_service` of them.

    A transaction creates the nodes that the next ones need, so they must be sent one by one.
    """
    operations: list[dict[str, Any]] = []
    for number in range(instances):
        operations += _instance_operations(number, per_service)
    return [
        put(host, "/v1/txn", msgspec.json.encode(operations[start : start + OPERATIONS_MAX]))
        for start in range(0, len(operations), OPERATIONS_MAX)
    ]


def _instance_operations(number: int, per_service: int) -> list[dict[str, Any]]:
    """Return the operations that write an instance, with its node if it is the first there."""
    node = f"node-{number // INSTANCES_PER_NODE:06}"
    body = instance(f"svc-{number // per_service:04}", number)
    made: list[dict[str, Any]] = []
    if number % INSTANCES_PER_NODE == 0:
        made.append({"Node": {"Verb": "set", "Node": {"Node": node, "Address": body["Address"]}}})
    made.append({"Service": {"Verb": "set", "Node": node, "Service": body["Service"]}})
    made.append({"Check": {"Verb": "set", "Check": {**body["Check"], "Node": node}}})
    return made


def kv_fill(host: str, keys: int, value_bytes: int, keys_per_request: int = 64) -> list[bytes]:
    """Return transactions that write the keys `fill/00000000`, `fill/00000001`, and so on."""
    value = "djEy" * (value_bytes * 4 // 3 // 4)  # base64
    requests = []
    for start in range(0, keys, keys_per_request):
        operations = [
            {"KV": {"Verb": "set", "Key": f"fill/{number:08}", "Value": value}}
            for number in range(start, min(start + keys_per_request, keys))
        ]
        requests.append(put(host, "/v1/txn", msgspec.json.encode(operations)))
    return requests


def _path(job: Job, connection: int) -> list[bytes]:
    del connection  # the same for all connections
    return [get(job.address, job.path)]


def _traced(job: Job, connection: int) -> list[bytes]:
    """Return requests that each have a sampled trace of their own
    (https://www.w3.org/TR/trace-context/).
    """
    head = get(job.address, job.path).removesuffix(b"\r\n")
    first = connection * _TRACES_PER_CONNECTION + 1
    return [
        b"%btraceparent: 00-%032x-%016x-01\r\n\r\n" % (head, number, number)
        for number in range(first, first + _TRACES_PER_CONNECTION)
    ]


def _customers(job: Job, connection: int) -> list[bytes]:
    """Return requests as a front proxy sends them, each with its own address and cookie."""
    del job
    first = connection * _TRACES_PER_CONNECTION
    return [
        _OF_BROWSER
        % (number % 100, number, 11 + number // 65536, number // 256 % 256, number % 256)
        for number in range(first, first + _TRACES_PER_CONNECTION)
    ]


_KINDS: dict[str, Callable[[Job, int], list[bytes]]] = {
    "put": lambda job, number: kv_puts(job.address, number, job.value_bytes),
    "overwrite": lambda job, number: kv_overwrites(job.address, number, job.value_bytes),
    "get": lambda job, number: kv_gets(job.address, number, job.keys, ""),
    "get-consistent": lambda job, number: kv_gets(job.address, number, job.keys, "?consistent"),
    "get-stale": lambda job, number: kv_gets(job.address, number, job.keys, "?stale"),
    "cas": _check_and_set,
    "lock": _locks,
    "txn": _transactions,
    "list": _lists,
    "changed-list": _changed_lists,
    "catalog": lambda job, number: catalog_registrations(job.address, number, job.salt),
    "agent": lambda job, number: agent_registrations(job.address, number, job.salt),
    "heartbeat": lambda job, number: heartbeats(job.address, number),
    "path": _path,
    "traced": _traced,
    "customer": _customers,
}
_FILLS: dict[str, Callable[[Job], list[bytes]]] = {
    "fill": lambda job: kv_fill(job.address, job.keys, job.value_bytes),
    "fill-service": lambda job: service_fill(job.address, job.salt, job.instances),
    "fill-catalog": lambda job: catalog_fill(job.address, job.instances, job.per_service),
    "fill-ttl": lambda job: ttl_registrations(job.address, job.instances),
}


def messages_of(job: Job, connection: int) -> Iterator[bytes]:
    """Yield the requests of one connection, repeated for ever.

    Raises:
        ValueError: The kind is unknown.
    """
    messages = _known(_KINDS, job)(job, connection)
    repeated = cycle(_with_tokens(messages, job.tokens, connection) if job.tokens else messages)
    if _SERIAL not in messages[0]:
        return repeated
    return (next(repeated).replace(_SERIAL, b"%d" % serial) for serial in count())


def _with_tokens(messages: list[bytes], tokens: Sequence[str], connection: int) -> list[bytes]:
    """Return `REQUESTS_PER_CONNECTION` requests with tokens; each connection begins at others."""
    made = []
    for number in range(REQUESTS_PER_CONNECTION):
        token = tokens[(connection * REQUESTS_PER_CONNECTION + number) % len(tokens)]
        made.append(with_token(messages[number % len(messages)], token))
    return made


def filling(job: Job) -> list[bytes]:
    """Return the requests of a kind that ends when each was answered.

    Raises:
        ValueError: The kind is unknown.
    """
    return _known(_FILLS, job)(job)


def _known[T](kinds: dict[str, T], job: Job) -> T:
    if job.kind not in kinds:
        raise ValueError(f"unknown kind of load: {job.kind}")
    return kinds[job.kind]
