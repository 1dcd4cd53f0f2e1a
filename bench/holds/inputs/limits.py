"""Inputs with rows and nodes that are as large as the limits of the catalog allow."""

from collections.abc import Iterator
from typing import Any

from bench.holds.inputs.variants import TOO_MUCH, VIEW, streamed
from bench.holds.request import BODY_BYTES_MAX, Request, Token, filling
from bench.holds.store import Size, batches, locks, new_session
from raftreg.core import txn
from raftreg.core.limits import row_limits
from raftreg.core.limits import rules as limits
from raftreg.core.limits.row_limits import WRITTEN_ROWS_MAX

_REMOVE = Request("PUT /v1/catalog/deregister", {"Node": "full"})


def inputs(size: Size) -> Iterator[Request]:
    """Yield the inputs."""
    yield from _large_rows()
    yield from _full_node(size.percent)


def most_tags(letter: str) -> list[str]:
    """Return the most tags that an instance may have, of nearly the most bytes."""
    length = row_limits.FIELD_BYTES_MAX // row_limits.TAGS_MAX - 4
    return [str(n).ljust(length, letter) for n in range(row_limits.TAGS_MAX)]


def _sync(about: str = "", **rows: Any) -> Request:
    """Return a sync of the node `full`."""
    body = {"node": {"name": "full", "address": "10.1.0.5"}, **rows}
    return Request("PUT /v1/internal/node-sync", body, about)


def _instance(number: int, **fields: Any) -> dict[str, Any]:
    return {"node": "full", "id": str(number), "name": "large", **fields}


def _checks(instances: int, each: int) -> list[dict[str, Any]]:
    return [
        {"node": "full", "check_id": f"{n}-{m}", "service_id": str(n)}
        for n in range(instances)
        for m in range(each)
    ]


def _large_rows() -> Iterator[Request]:
    """Yield writes and reads of instances whose tags are copied to the most checks."""
    count = BODY_BYTES_MAX // row_limits.FIELD_BYTES_MAX - 1

    def tagged(letter: str) -> Request:
        return _sync(services=[_instance(n, tags=most_tags(letter)) for n in range(count)])

    checks = _sync(checks=_checks(count, limits.OWN_CHECKS_MAX))
    about = f"{count} instances with most tags and checks"
    yield checks.but(about=about, before=[tagged("a")], after=[_REMOVE])
    yield tagged("b").but(about=f"new tags of {about}", before=[tagged("a"), checks])
    yield VIEW.but(about=about)
    yield _REMOVE.but(about=about)
    one = _sync(
        services=[_instance(0, tags=most_tags("a"))], checks=_checks(1, limits.OWN_CHECKS_MAX)
    )
    for read in (
        Request("GET /v1/health/service/large?pretty"),
        Request("GET /v1/health/service/large?cached", agent=True),
        streamed("GET /v1/health/service/large"),
    ):
        yield read.but(
            about=f"{read.about} most tags and checks".strip(), before=[one], after=[_REMOVE]
        )
    gets = [{"Check": {"Verb": "get", "Check": {"Node": "full", "CheckID": "0-0"}}}] * 100
    yield Request("PUT /v1/txn", gets, "checks with most tags", before=[one], after=[_REMOVE])
    settings = {"list": filling(lambda _: {}, row_limits.MESH_BYTES_MAX)}
    proxy = {"DestinationServiceName": "web", "Config": settings}
    proxies = [_instance(n, kind="connect-proxy", port=1, proxy=proxy) for n in range(3)]
    yield _sync("largest settings of proxies", services=proxies).but(after=[_REMOVE])
    body = {"Node": "edge", "NodeChecks": ["web"] * row_limits.SESSION_CHECKS_MAX}
    yield Request("PUT /v1/session/create", body, "most checks")


def _full_node(percent: int) -> Iterator[Request]:
    """Yield requests for a node with a share of the most instances, checks and locks."""
    instances = limits.NODE_INSTANCES_MAX * percent // 100 - 1  # the lease is a check, too
    each = limits.NODE_CHECKS_MAX // limits.NODE_INSTANCES_MAX
    held = limits.NODE_LOCKS_MAX * percent // 100
    rows = {
        "services": [_instance(n) for n in range(instances)],
        "checks": _checks(instances, each),
    }
    fill = [
        _sync("", **{kind: batch})
        for kind, found in rows.items()
        for batch in batches(found, WRITTEN_ROWS_MAX)
    ]
    fill += [new_session("full", "full"), *locks({f"full/{n}": "full" for n in range(held)})]
    about = f"node of {instances} instances"
    most = [_instance(n) for n in range(WRITTEN_ROWS_MAX)]
    yield _sync(f"{len(most)} instances", services=most).but(after=[_REMOVE])
    yield Request("GET /v1/catalog/node/full", about=about, before=fill)
    for target in ("health/service/large", "internal/ui/node/full", "health/node/full"):
        yield Request(f"GET /v1/{target}", about=about, token=Token.WIDE)
    node = {"Node": "full", "Address": "10.1.0.6"}
    yield Request("PUT /v1/catalog/register", node, f"new address of a {about}")
    moves = [
        {"Node": {"Verb": "set", "Node": node | {"Address": f"10.2.0.{n}"}}}
        for n in range(txn.OPERATIONS_MAX)
    ]
    yield Request(
        "PUT /v1/txn", moves, f"{len(moves)} new addresses of a {about}", (200, *TOO_MUCH)
    )
    undone = [
        {"Node": {"Verb": "delete", "Node": {"Node": "full"}}},
        {"KV": {"Verb": "check-index", "Key": "none", "Index": 1}},
    ]
    yield Request("PUT /v1/txn", undone, f"removal of a {about}, rolled back", (409, *TOO_MUCH))
    yield _REMOVE.but(
        about=f"{about} and {held} locks", after=[Request("DELETE /v1/kv/full/?recurse")]
    )
