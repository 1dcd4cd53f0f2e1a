"""Calls of keys, transactions, sessions, events and the history."""

from collections.abc import Iterator

import msgspec

from bench.holds.request import INDEX, Request
from bench.holds.store import VALUE
from bench.operations.routes.calls import Call, everything, in_consul, lifecycle, one, request

_PUT = request("PUT /v1/kv/web/{n}", b"x" * 200)
_DELETE = request("DELETE /v1/kv/web/{n}")


def calls() -> Iterator[Call]:
    """Yield the calls."""
    yield from in_consul(_keys())
    yield from in_consul(_sessions())
    yield from _history()
    yield one("PUT /v1/internal/renew", {"sessions": ["{session-0}"]})


def _keys() -> Iterator[Call]:
    yield one("GET /v1/kv/app/0000001")
    yield one("GET /v1/kv/app/0000001", agent=True)
    yield one("GET /v1/kv/app/000001?recurse")
    yield one("GET /v1/kv/?keys&separator=/")
    yield everything("GET /v1/kv/app/?recurse", at_once=1)
    yield everything("GET /v1/kv/app/?keys", at_once=1)
    yield from lifecycle(_PUT, _DELETE)
    tree = [{"KV": {"Verb": "set", "Key": f"web/{{n}}/{at}", "Value": VALUE}} for at in range(8)]
    delete = request("DELETE /v1/kv/web/{n}/?recurse")
    write, removal = lifecycle(request("PUT /v1/txn", tree, about="8 writes"), delete)
    yield from (write, msgspec.structs.replace(removal, consul_times=2.0))  # it keeps an undo
    reads = [{"KV": {"Verb": "get", "Key": f"app/{at:07}"}} for at in range(8)]
    yield one("PUT /v1/txn", reads, about="8 reads")
    yield one("PUT /v1/event/fire/deploy", b"{n}")
    yield everything("GET /v1/event/list")


def _sessions() -> Iterator[Call]:
    body = {"Node": "edge", "Checks": [], "TTL": "1h"}
    yield from lifecycle(
        request("PUT /v1/session/create", body, keep=("id", "ID")),
        request("PUT /v1/session/destroy/{id}"),
        request("PUT /v1/session/renew/{id}"),
        request("PUT /v1/kv/web/lock-{n}?acquire={id}"),
    )
    yield one("GET /v1/session/info/{session-0}")
    yield one("GET /v1/session/node/edge")
    yield everything("GET /v1/session/list")


def _history() -> Iterator[Call]:
    """Yield single calls, since a server runs few queries of the history at once."""
    mark = Request("GET /v1/history?limit=1", keep=("index", INDEX))
    yield one("GET /v1/history/status", at_once=1)
    for query in ("limit=20", "key=app/0000001", "service=svc-1"):
        yield one(f"GET /v1/history?{query}", at_once=1)
    yield one("GET /v1/history/why/svc-1", at_once=1)
    yield one("GET /v1/kv/app/0000001?at={index}", about="history", before=[mark], at_once=1)
    deleted = [_PUT, _DELETE.but(keep=("index", INDEX))]
    yield one("GET /v1/history/undo/{index}", before=deleted, at_once=1)
    yield one("DELETE /v1/history/values/web/{n}", before=deleted, at_once=1)
    yield one("DELETE /v1/history/catalog?service=svc-2", at_once=1)
    yield one("PUT /v1/history/settings", {"KeepsValues": True}, at_once=1)
