"""The counted operations. Each one starts its hosts, runs `ROUNDS`, and checks every response."""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from typing import Any

from tests.sim.whole.process import Process
from tests.speed import proxy
from tests.speed.counter import Counts
from tests.speed.rig import ROUNDS, Client, Rig, expect, new_rig

_OPERATOR = "00000000-0000-4000-8000-000000000001"


def _request(method: str, target: str, body: Any = b"", *headers: str) -> bytes:
    """Return a request. A body that is not bytes is sent as JSON."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    length = [f"Content-Length: {len(data)}"] if method == "PUT" else []
    lines = [f"{method} {target} HTTP/1.1", "Host: speed", *headers, *length, "", ""]
    return "\r\n".join(lines).encode() + data


def _value(number: int) -> bytes:
    return b"%100d" % number


def _put(number: int, query: str = "", *headers: str) -> bytes:
    return _request("PUT", f"/v1/kv/app/{number:04}{query}", _value(number), *headers)


def _set_all(numbers: Iterable[int]) -> bytes:
    operations = [
        {"KV": {"Verb": "set", "Key": f"app/{each:04}", "Value": b64encode(_value(each)).decode()}}
        for each in numbers
    ]
    return _request("PUT", "/v1/txn", operations)


def _row(rig: Rig, client: Client, number: int) -> dict[str, Any]:
    return json.loads(rig.ask(client, _request("GET", f"/v1/kv/app/{number:04}")))[0]


def _values(body: bytes) -> list[bytes]:
    return [b64decode(row["Value"]) for row in json.loads(body)]


def write(rig: Rig, host: Process, *headers: str) -> None:
    """Write a new key of 100 bytes."""
    client = rig.connect(host)
    for number in ROUNDS:
        expect(rig.ask(client, _put(number, "", *headers), counted=True), b"true")
    stored = rig.ask(client, _request("GET", "/v1/kv/app/?recurse", b"", *headers))
    expect(_values(stored), [_value(number) for number in ROUNDS])


def write_with_token(rig: Rig) -> None:
    """Write with a token whose policy covers a prefix."""
    leader = rig.leader(_OPERATOR)
    client, operator = rig.connect(leader), f"X-Consul-Token: {_OPERATOR}"
    policy = {"Name": "app", "Rules": 'key_prefix "app/" { policy = "write" }'}
    rig.ask(client, _request("PUT", "/v1/acl/policy", policy, operator))
    token = _request("PUT", "/v1/acl/token", {"Policies": [{"Name": "app"}]}, operator)
    write(rig, leader, f"X-Consul-Token: {json.loads(rig.ask(client, token))['SecretID']}")


def writes_64(rig: Rig, host: Process) -> None:
    """Write 64 new keys at once, each on its own connection."""
    clients = [rig.connect(host) for _ in range(64)]
    for number in ROUNDS:
        requests = {client: _put(64 * number + at) for at, client in enumerate(clients)}
        expect(rig.ask_all(requests, counted=True), [b"true"] * 64)


def read(rig: Rig, host: Process) -> None:
    """Read a key for the first time, linearizably."""
    client = rig.connect(host)
    rig.ask(client, _set_all(ROUNDS))
    for number in ROUNDS:
        body = rig.ask(client, _request("GET", f"/v1/kv/app/{number:04}"), counted=True)
        expect(_values(body), [_value(number)])


def watch(rig: Rig) -> None:
    """Write a key at the leader, and pass it to a blocking query at an agent."""
    watcher = rig.connect(rig.agent())
    (leader,) = (server for server in rig.world.servers.values() if server.leads)
    writer = rig.connect(leader)
    rig.ask(writer, _put(0))
    for number in ROUNDS:
        index = _row(rig, writer, 0)["ModifyIndex"]
        watcher.request(_request("GET", f"/v1/kv/app/0000?index={index}"))
        rig.world.run(0.1)
        writer.request(_request("PUT", "/v1/kv/app/0000", _value(number + 1)))
        expect(_values(rig.responses([watcher], counted=True)[0]), [_value(number + 1)])


def cas(rig: Rig, host: Process) -> None:
    """Replace a key by check-and-set."""
    client = rig.connect(host)
    rig.ask(client, _put(0))
    for number in ROUNDS:
        target = f"/v1/kv/app/0000?cas={_row(rig, client, 0)['ModifyIndex']}"
        expect(rig.ask(client, _request("PUT", target, _value(number + 1)), counted=True), b"true")


def lock(rig: Rig, host: Process) -> None:
    """Acquire a lock. Its release is not counted."""
    client = rig.connect(host)
    session = json.loads(rig.ask(client, _request("PUT", "/v1/session/create", {})))["ID"]
    for _ in ROUNDS:
        expect(rig.ask(client, _put(0, f"?acquire={session}"), counted=True), b"true")
        expect(rig.ask(client, _put(0, f"?release={session}")), b"true")


def delete(rig: Rig, host: Process) -> None:
    """Delete a key that exists."""
    client = rig.connect(host)
    rig.ask(client, _set_all([*ROUNDS, 9999]))
    for number in ROUNDS:
        request = _request("DELETE", f"/v1/kv/app/{number:04}")
        expect(rig.ask(client, request, counted=True), b"true")
    expect(json.loads(rig.ask(client, _request("GET", "/v1/kv/app/?keys"))), ["app/9999"])


def transaction(rig: Rig, host: Process) -> None:
    """Write 10 new keys in a transaction."""
    client = rig.connect(host)
    for number in ROUNDS:
        numbers = range(10 * number, 10 * number + 10)
        results = json.loads(rig.ask(client, _set_all(numbers), counted=True))["Results"]
        expect([each["KV"]["Key"] for each in results], [f"app/{each:04}" for each in numbers])


def list_1000(rig: Rig, host: Process) -> None:
    """List 1,000 keys with their values, after a change of one of them."""
    client, values = rig.connect(host), [_value(number) for number in range(1000)]
    for first in range(0, 1000, 50):
        rig.ask(client, _set_all(range(first, first + 50)))
    for number in ROUNDS:
        values[0] = _value(number + 1)
        rig.ask(client, _request("PUT", "/v1/kv/app/0000", values[0]))
        body = rig.ask(client, _request("GET", "/v1/kv/app/?recurse"), counted=True)
        expect(_values(body), values)


def lookup(rig: Rig, host: Process, query: str = "", *, after_change: bool = False) -> None:
    """Find the 10 passing instances of a service; `after_change`: one of them has a new port."""
    client, ports = rig.connect(host), [8000] * 10

    def register(number: int) -> None:
        body = {
            "Node": f"host-{number}",
            "Address": f"10.1.0.{number + 1}",
            "Service": {"Service": "web", "Port": ports[number], "Tags": ["v1"]},
            "Check": {"Name": "up", "Status": "passing", "ServiceID": "web"},
        }
        rig.ask(client, _request("PUT", "/v1/catalog/register", body))

    for number in range(10):
        register(number)
    rig.world.run(1)  # the instances reach the agent's view
    for _ in ROUNDS:
        if after_change:
            ports[0] += 1
            register(0)
        request = _request("GET", f"/v1/health/service/web?passing{query}")
        body = rig.ask(client, request, counted=True)
        expect([row["Service"]["Port"] for row in json.loads(body)], ports)


def renewal(rig: Rig) -> None:
    """Let an agent renew the lease of its host."""
    agent = rig.agent()
    for _ in ROUNDS:
        expect(rig.call(agent.app.local.lease.renew, agent, counted=True), "ok")


def idle_second(rig: Rig) -> None:
    """Let three servers do their periodic work, which the other counts leave out."""
    leader = rig.leader()
    before = leader.replica.status()
    for _ in range(3 * len(ROUNDS)):  # a second has one heartbeat more or less, by its phase
        rig.idle(1.0)
    expect((leader.leads, leader.replica.status().term), (True, before.term))


def proxied_request(rig: Rig) -> None:
    """Pass a request through the caller's sidecar. Its path and its trace are its own."""
    host = rig.world.clients
    rig.world.spawn(lambda: proxy.serve(host))
    client = rig.connect(host, proxy.PORT)
    for number in ROUNDS:
        target, trace = f"/orders/{number}", f"00-{number + 1:032x}-{number + 1:016x}-01"
        headers = ("User-Agent: speed", "Accept: */*", f"traceparent: {trace}")
        body = rig.ask(client, _request("GET", target, b"", *headers), counted=True)
        expect(body, target.encode())


def edge_request(rig: Rig) -> None:
    """Pass a request through an edge. Its path, address and cookie are its own."""
    host = rig.world.clients
    rig.world.spawn(lambda: proxy.serve(host, edge=True))
    client = rig.connect(host, proxy.PORT)
    for number in ROUNDS:
        target, address = f"/orders/{number}", f"X-Forwarded-For: 203.0.113.{number}"
        headers = ("User-Agent: speed", "Accept: */*", f"Cookie: session={number}", address)
        body = rig.ask(client, _request("GET", target, b"", *headers), counted=True)
        expect(body, target.encode())


#: Requests go to the leader, or through an agent and a follower. All hosts count.
OPERATIONS: dict[str, Callable[[Rig], None]] = {
    "write": lambda rig: write(rig, rig.leader()),
    "write_with_token": write_with_token,
    "writes_64": lambda rig: writes_64(rig, rig.leader()),
    "read": lambda rig: read(rig, rig.leader()),
    "cas": lambda rig: cas(rig, rig.leader()),
    "transaction": lambda rig: transaction(rig, rig.leader()),
    "list_1000": lambda rig: list_1000(rig, rig.leader()),
    "agent_write": lambda rig: write(rig, rig.agent()),
    "agent_read": lambda rig: read(rig, rig.agent()),
    "agent_watch": watch,
    "agent_cas": lambda rig: cas(rig, rig.agent()),
    "agent_lock": lambda rig: lock(rig, rig.agent()),
    "agent_delete": lambda rig: delete(rig, rig.agent()),
    "agent_transaction": lambda rig: transaction(rig, rig.agent()),
    "lookup": lambda rig: lookup(rig, rig.agent()),
    "lookup_after_change": lambda rig: lookup(rig, rig.agent(), after_change=True),
    "lookup_stale": lambda rig: lookup(rig, rig.agent(), "&stale"),
    "renewal": renewal,
    "idle_second": idle_second,
    "proxied_request": proxied_request,
    "edge_request": edge_request,
}


def measure(name: str) -> Counts:
    """Run an operation in a new world, and return the counts of its cheapest round.

    It runs in a child process, since the caches of modules would keep entries for later operations.

    Raises:
        WrongResponse: The operation has failed.
    """
    with ProcessPoolExecutor(1, get_context("fork")) as child:
        return child.submit(_measure, name).result()


def _measure(name: str) -> Counts:
    with new_rig() as rig:
        OPERATIONS[name](rig)
        return rig.cheapest()
