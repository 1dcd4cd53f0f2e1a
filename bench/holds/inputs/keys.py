"""Inputs of keys, transactions, sessions and events."""

import base64
import gzip
from collections.abc import Iterator

from bench.holds.inputs.variants import TOO_MUCH, also_refused, listing, streamed
from bench.holds.request import BODY_BYTES_MAX, Request, Token, filling, most_values, uuid_of
from bench.holds.store import VALUE, Size, locks, new_session
from raftreg.core import events, txn
from raftreg.model import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX
from raftreg.server.expiry.renewals import BATCH_MAX
from raftreg.server.migration.routes import COPIES_MAX

_LARGE_VALUES = 32


def inputs(size: Size) -> Iterator[Request]:
    """Yield the inputs."""
    yield from _keys()
    yield from _transactions()
    yield from _sessions(size)
    fire = Request("PUT /v1/event/fire/deploy", b"x" * events.EVENT_PAYLOAD_BYTES_MAX)
    yield fire.but(before=[fire] * events.EVENTS_MAX)
    yield from listing("GET /v1/event/list")


def _keys() -> Iterator[Request]:
    yield from listing("GET /v1/kv/?recurse")
    yield from listing("GET /v1/kv/?keys")
    yield from listing("GET /v1/kv/?keys&separator=/")
    yield Request("GET /v1/kv/app/?keys&separator=9", token=Token.WIDE)
    yield Request("GET /v1/kv/app/?recurse", agent=True)
    yield streamed("GET /v1/kv/app/?recurse")
    key = "/v1/kv/web/".ljust(KV_KEY_BYTES_MAX, "k")
    yield from also_refused(Request(f"PUT {key}", b"x" * KV_VALUE_BYTES_MAX, token=Token.NARROW))
    yield Request(f"GET {key}?pretty", token=Token.NARROW)
    yield Request(f"DELETE {key}", token=Token.NARROW)
    yield Request(f"PUT {'/v1/kv/web'.ljust(KV_KEY_BYTES_MAX, '/')}x", token=Token.NARROW)
    large = [
        Request(f"PUT /v1/kv/web/{n}", b"x" * KV_VALUE_BYTES_MAX) for n in range(_LARGE_VALUES)
    ]
    gets = [{"KV": {"Verb": "get", "Key": "web/0"}}] * (
        txn.ANSWER_BYTES_MAX // KV_VALUE_BYTES_MAX - 1
    )
    for read in (
        Request("GET /v1/kv/web/?recurse&pretty"),
        streamed("GET /v1/kv/web/?recurse"),
        Request("PUT /v1/txn?pretty", gets),
    ):
        yield read.but(
            about=f"{read.about} largest values".strip(),
            before=large,
            after=[Request("DELETE /v1/kv/web/?recurse")],
        )
    yield Request("PUT /v1/txn", filling(lambda _: {}), "too many values", TOO_MUCH, Token.NONE)
    bomb = gzip.compress(bytes(100 * BODY_BYTES_MAX))
    yield Request(
        "PUT /v1/txn", bomb, "100 MiB in gzip", TOO_MUCH, Token.NONE, {"Content-Encoding": "gzip"}
    )
    shared = "/v1/internal/shared-keys"
    yield Request(f"GET {shared}")
    yield Request(f"GET {shared}/copies")
    owners = {"Bridge": "b", "Fence": "f", "Own": most_values(str)}
    yield Request(f"PUT {shared}", owners, "without Consul", expect=(409,))
    copies = {"Written": [{"Key": f"{n}", "Value": VALUE} for n in range(COPIES_MAX)]}
    yield from also_refused(Request(f"PUT {shared}/copies?cas=1", copies))


def _transactions() -> Iterator[Request]:
    def of(verb: str, key: str, **fields: str) -> Request:
        body = [
            {"KV": {"Verb": verb, "Key": key.format(n), **fields}}
            for n in range(txn.OPERATIONS_MAX)
        ]
        return Request("PUT /v1/txn", body, f"{len(body)} x {verb} of '{key}'")

    for token in Token:
        yield of("get-tree", "").but(token=token, expect=(200, 409))
    yield of("get-tree", "app/00001").but(token=Token.WIDE)
    tree = {"KV": {"Verb": "get-tree", "Key": "app/000"}}
    write = {"KV": {"Verb": "set", "Key": "web/one", "Value": ""}}
    yield Request("PUT /v1/txn?pretty", [tree, tree], "2 x get-tree")
    yield Request("PUT /v1/txn", [write, tree, tree], "set, 2 x get-tree")
    everything = {"KV": {"Verb": "get-tree", "Key": ""}}
    body = [write, *[everything] * (txn.OPERATIONS_MAX - 1)]
    yield Request("PUT /v1/txn", body, "set, get-tree of all", (200, 409), Token.NARROW)
    failing = {"KV": {"Verb": "check-index", "Key": "web/one", "Index": 1}}
    removal = [{"KV": {"Verb": "delete-tree", "Key": "app/"}}, failing]
    yield Request("PUT /v1/txn", removal, "delete-tree that is rolled back", (409,))
    value = base64.b64encode(b"x" * (BODY_BYTES_MAX // txn.OPERATIONS_MAX // 2)).decode()
    yield of("set", "web/{}", Value=value).but(token=Token.NARROW)
    long = of("set", "web/{}".ljust(KV_KEY_BYTES_MAX - 200, "k"))
    yield long.but(about="longest keys", token=Token.NARROW)
    yield of("delete-tree", "web/").but(token=Token.NARROW)


def _sessions(size: Size) -> Iterator[Request]:
    yield from listing("GET /v1/session/list")
    yield from listing("GET /v1/session/node/locker")
    yield Request("GET /v1/session/info/{session-0}")
    yield Request("PUT /v1/session/renew/{session-0}")
    body = {"Node": "edge", "NodeChecks": most_values(lambda _: "web")}
    yield from also_refused(Request("PUT /v1/session/create", body, expect=TOO_MUCH))
    yield Request(
        "PUT /v1/session/destroy/{holder}",
        about=f"{size.locks} locks",
        before=[
            new_session("edge", "holder"),
            *locks({f"held/{n}": "holder" for n in range(size.locks)}),
        ],
        after=[Request("DELETE /v1/kv/held/?recurse")],
    )
    yield Request(f"PUT /v1/session/destroy/{uuid_of('none')}", token=Token.NONE)
    yield Request(
        "PUT /v1/internal/renew",
        lambda kept: {"sessions": [kept[f"session-{n % size.sessions}"] for n in range(BATCH_MAX)]},
        "sessions",
    )
    nodes = [{"name": f"big-{n}"} for n in range(BATCH_MAX)]
    yield from also_refused(Request("PUT /v1/internal/renew", {"nodes": nodes}, "nodes"))
