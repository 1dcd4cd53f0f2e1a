"""Inputs of the history of changes, and of reads of the past."""

from collections.abc import Iterator

from bench.holds.inputs.variants import also_refused, listing
from bench.holds.request import INDEX, Request, Token
from bench.holds.store import VALUE, Size, transactions
from raftreg.model import KV_VALUE_BYTES_MAX
from raftreg.server.history.past import ROWS_MAX
from raftreg.server.history.routes import PAGE_RECORDS_MAX

_TIMELINE = f"GET /v1/history?limit={PAGE_RECORDS_MAX}"
_LARGE_VALUES = 32


def inputs(size: Size) -> Iterator[Request]:
    """Yield the inputs. All have "history" in their name, since some need the inputs before."""
    yield Request("GET /v1/history/status")
    yield from listing(_TIMELINE)
    for query in ("oldest", "prefix=app/", "service=big", "node=locker", "accessor=deadbeef"):
        yield Request(f"{_TIMELINE}&{query}")
    yield from _service(size)
    yield from _deleted_trees(size)
    yield from also_refused(Request("DELETE /v1/history/values/?recurse"))
    yield from also_refused(Request("DELETE /v1/history/catalog?service=big"))
    keep = Request("PUT /v1/history/settings", {"KeepsValues": True})
    yield from also_refused(keep.but(body={"KeepsValues": False}, after=[keep]))


def _service(size: Size) -> Iterator[Request]:
    """Yield reads of a service after the checks of all its instances have failed."""

    def turn(status: str) -> list[Request]:
        check = {"Name": "alive", "CheckID": "big", "ServiceID": "big", "Status": status}
        return transactions(
            {"Check": {"Verb": "set", "Check": check | {"Node": f"big-{n}"}}}
            for n in range(size.instances)
        )

    first, *others = listing("GET /v1/history/why/big")
    yield first.but(before=[_mark("passing"), *turn("critical")])
    yield from others
    *others, last = _past("GET /v1/health/service/big?at={passing}")
    yield from others
    yield last.but(after=turn("passing"))


def _deleted_trees(size: Size) -> Iterator[Request]:
    """Yield reads of deleted trees: one with the most keys, and one with the largest values."""
    many = transactions(
        {"KV": {"Verb": "set", "Key": f"web/old/{n:07}", "Value": VALUE}}
        for n in range(min(size.keys, ROWS_MAX))
    )
    large = [
        Request(f"PUT /v1/kv/web/old/{n}", b"x" * KV_VALUE_BYTES_MAX) for n in range(_LARGE_VALUES)
    ]
    delete = Request("DELETE /v1/kv/web/old/?recurse", keep=("deleted", INDEX))
    undo, tree = "GET /v1/history/undo/{deleted}", "GET /v1/kv/web/old/?at={whole}"
    yield Request(f"{_TIMELINE}&prefix=web/old/0", before=[*many, _mark("whole"), delete])
    yield from listing(undo)
    yield from _past(f"{tree}&keys&separator=9")
    yield Request(f"{tree}&recurse", about="history")
    yield Request(f"{tree}&recurse&pretty", about="history", token=Token.NARROW)
    yield Request(f"{undo}?pretty", about="largest values", before=[*large, _mark("whole"), delete])
    yield Request(f"{tree}&recurse&pretty", about="history of largest values")


def _past(line: str) -> Iterator[Request]:
    return (each.but(about=f"history {each.about}".strip()) for each in listing(line))


def _mark(name: str) -> Request:
    """Return a request that keeps the present index under a name."""
    return Request("GET /v1/history?limit=1", keep=(name, INDEX))
