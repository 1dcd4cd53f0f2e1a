"""Data that the cluster holds while the inputs are sent, and the requests that write it."""

import base64
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

import msgspec

from bench.holds.request import Request, Token, uuid_of
from raftreg.core import txn

VALUE = base64.b64encode(b"x" * 200).decode()
_SERVICES_PER_NODE = 10
_ENTRIES_PER_BATCH = 200
_NAMED = ("agent", "event", "key", "node", "query", "service", "session")
_RULES = {
    Token.WIDE: 'operator = "read"\nacl = "read"\n'
    + "".join(
        f'{kind}_prefix "" {{ policy = "read" }}\n{kind} "hidden" {{ policy = "deny" }}\n'
        for kind in _NAMED
    ),
    Token.NARROW: 'service "web" { policy = "write" }\nnode "edge" { policy = "write" }\n'
    'service "web-sidecar-proxy" { policy = "write" }\nkey_prefix "web/" { policy = "write" }\n',
}


class Size(msgspec.Struct, frozen=True):
    """Numbers of stored rows. The defaults are the usual size.

    Attributes:
        keys: Keys of 200 B below `app/`.
        services: Services `svc-N` of one instance with a check, ten on each node `node-N`.
        instances: Instances of the service `big`, each with a check on a node `big-N`.
        local: Instances `local-N` of the service `local` at the agent, each with a TTL check.
        sessions: Sessions of the node `locker`, each with a lock.
        locks: Locks of one session.
        tokens: Tokens. There is a policy and a role for every ten of them.
        entries: Resolvers, splitters, intentions and prepared queries, this many of each.
        percent: Share of its limits up to which some inputs fill one node or one token.
    """

    keys: int = 20_000
    services: int = 1_000
    instances: int = 500
    local: int = 100
    sessions: int = 300
    locks: int = 1_000
    tokens: int = 500
    entries: int = 200
    percent: int = 10

    def times(self, factor: float) -> Size:
        """Return the size with all numbers multiplied."""
        return Size(*(round(count * factor) for count in msgspec.structs.astuple(self)))


SIZES = {"usual": Size(), "x10": Size().times(10)}
QUICK = Size().times(0.1)


def batches(items: Iterable[Any], count: int) -> Iterator[list[Any]]:
    """Split items into lists of at most `count`."""
    rest = iter(items)
    while batch := list(islice(rest, count)):
        yield batch


def transactions(operations: Iterable[Any]) -> list[Request]:
    """Return the fewest transactions that carry out the operations."""
    return [Request("PUT /v1/txn", batch) for batch in batches(operations, txn.OPERATIONS_MAX)]


def locks(sessions: Mapping[str, str]) -> list[Request]:
    """Return transactions that lock keys, given the kept name of each key's session."""

    def locking(keys: Sequence[str]) -> Request:
        return Request(
            "PUT /v1/txn",
            lambda kept: [
                {"KV": {"Verb": "lock", "Key": key, "Session": kept[sessions[key]]}} for key in keys
            ],
        )

    return [locking(batch) for batch in batches(sessions, txn.OPERATIONS_MAX)]


def new_session(node: str, name: str) -> Request:
    """Return the request that creates a session, whose id is kept under a name."""
    return Request("PUT /v1/session/create", {"Node": node, "Checks": []}, keep=(name, "ID"))


def write_entry(kind: str, name: str, **fields: Any) -> Request:
    """Return the request that writes a configuration entry."""
    return Request("PUT /v1/config", {"Kind": kind, "Name": name, **fields}, kind)


def stages(size: Size) -> Iterator[list[Request]]:
    """Yield the requests that fill a cluster. Those of one list may be sent at the same time."""
    yield from _access(size)
    yield from _catalog(size)
    yield transactions(
        {"KV": {"Verb": "set", "Key": f"app/{n:07}", "Value": VALUE}} for n in range(size.keys)
    )
    yield [new_session("locker", f"session-{n}") for n in range(size.sessions)]
    yield locks({f"lock/{n}": f"session-{n}" for n in range(size.sessions)})
    yield from _mesh(size)
    yield [
        Request(
            "POST /v1/query",
            {"Name": f"query-{n}", "Service": {"Service": "big"}},
            keep=("query", "ID") if n == 0 else None,
        )
        for n in range(size.entries)
    ]
    local = {"Name": "local", "Port": 80, "Check": {"TTL": "24h", "Status": "passing"}}
    sidecar = {"SidecarService": {"Checks": [{"TTL": "24h"}], "Proxy": {"Upstreams": []}}}
    yield [
        Request("PUT /v1/agent/service/register", body, agent=True)
        for body in (
            {"Name": "web", "Port": 80, "Connect": sidecar},
            *(local | {"ID": f"local-{n}"} for n in range(size.local)),
        )
    ]


def _access(size: Size) -> Iterator[list[Request]]:
    policies = range(size.tokens // 10)
    rules = {f"policy-{n}": f'service "svc-{n}" {{ policy = "write" }}' for n in policies}
    rules |= {token.name: text for token, text in _RULES.items()}
    yield [
        Request("PUT /v1/acl/policy", {"Name": name, "Rules": text}, keep=(name, "ID"))
        for name, text in rules.items()
    ]
    yield [
        Request(
            "PUT /v1/acl/role",
            {"Name": f"role-{n}", "Policies": [{"Name": f"policy-{n}"}]},
            keep=(f"role-{n}", "ID"),
        )
        for n in policies
    ]
    tokens = [{"SecretID": token.secret, "Policies": [{"Name": token.name}]} for token in _RULES]
    tokens += [
        {
            "AccessorID": uuid_of(f"token-{n}"),
            "Policies": [{"Name": f"policy-{n // 10}"}],
            "Roles": [{"Name": "role-0"}],
        }
        for n in range(size.tokens)
    ]
    yield [Request("PUT /v1/acl/token", body) for body in tokens]


def _catalog(size: Size) -> Iterator[list[Request]]:
    placed = [(f"node-{n // _SERVICES_PER_NODE}", f"svc-{n}") for n in range(size.services)]
    placed += [(f"big-{n}", "big") for n in range(size.instances)]
    placed += [("edge", "web"), ("edge", "hidden")]
    nodes = dict.fromkeys([*(node for node, _ in placed), "locker", "hidden"])
    yield transactions(
        {"Node": {"Verb": "set", "Node": {"Node": node, "Address": f"10.0.{n // 256}.{n % 256}"}}}
        for n, node in enumerate(nodes)
    )
    instance = {"Port": 80, "Tags": ["v1", "http"], "Meta": {"version": "v1"}}
    instance["Connect"] = {"Native": True}
    yield transactions(
        {"Service": {"Verb": "set", "Node": node, "Service": instance | {"Service": name}}}
        for node, name in placed
    )
    check = {"Name": "alive", "Status": "passing"}
    yield transactions(
        {"Check": {"Verb": "set", "Check": check | {"Node": at, "CheckID": id_, "ServiceID": id_}}}
        for at, id_ in placed
    )


def _mesh(size: Size) -> Iterator[list[Request]]:
    yield [write_entry("proxy-defaults", "global", Config={"protocol": "http"})]
    yield [Request("GET /v1/config/proxy-defaults/global", keep=("revision", "ModifyIndex"))]
    subsets = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
    kinds: dict[str, dict[str, Any]] = {
        "service-resolver": {"Subsets": subsets},
        "service-splitter": {"Splits": [{"Weight": 50, "ServiceSubset": s} for s in subsets]},
        "service-intentions": {"Sources": [{"Name": "web", "Action": "allow"}]},
    }
    for kind, fields in kinds.items():
        writes = (
            {"Write": {"Kind": kind, "Name": f"svc-{n}"} | fields} for n in range(size.entries)
        )
        for batch in batches(writes, _ENTRIES_PER_BATCH):
            yield [Request("PUT /v1/mesh/config", {"Operations": batch})]
