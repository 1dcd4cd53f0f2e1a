"""Refuses the input of a request that its route would ignore, before the handler runs.

A write refuses each parameter that it does not declare. A read refuses only names that are close to
its own, and those that narrow the result of other reads: newer clients of Consul will send further
ones. `raftreg.http.request_body` compares the fields of a body with their declaration.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from aiohttp import web

from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest
from raftreg.http.operation import READ_PARAMETERS, Flag, Param, operation_of
from raftreg.schema import json
from raftreg.schema.bodies import is_zero, refuse_tenancy
from raftreg.schema.fields import fold
from raftreg.schema.near_names import did_you_mean, near_name

#: Clients add these to all their requests, and a route that has no use for them is right without
#: them. The last four are the marks of requests that servers forward.
_OF_CLIENTS: Final = """
    dc token pretty stale consistent cached max_stale max_age wait relay-factor
    from-dc dc-index from-cluster raftreg-for-consul
"""
_COMMON: Final = {name: Param(name, "") for name in _OF_CLIENTS.split()}
_OF_READS: Final = _COMMON | {param.name: param for param in READ_PARAMETERS}
_OF_WRITES: Final = {name: _OF_READS[name] for name in _COMMON}
#: A read that ignores one of these returns other rows than the client wants.
_SELECTORS: Final = frozenset({"at", "filter", "passing", "peer", "sameness-group", "tag"})
_TENANCY: Final = frozenset({"ns", "namespace", "ap", "partition"})
#: Misspelt by Consul's first clients, and read as `separator`.
_SEPERATOR: Final = "seperator"
_TRUE: Final = frozenset({"", "1", "t", "true", "y", "yes", "on"})
_FALSE: Final = frozenset({"0", "f", "false", "n", "no", "off"})
_UNKNOWN_NAMES_MAX: Final = 32
_EMPTY_BODY_BYTES_MAX: Final = 1024


def with_checked_query(request: web.Request) -> web.Request:
    """Check the parameters of a request. Return it, or a copy without the flags that are false.

    So a flag is set by its presence for all handlers, and for the servers that they forward to.

    Raises:
        InvalidRequest: The route would ignore a parameter, or a flag is neither true nor false.
    """
    query, described = request.query, operation_of(request.match_info.handler)
    unset: set[str] = set()
    if described is None:  # a server decides if an agent forwards it, and 404 and 405 come first
        with suppress(InvalidRequest):
            unset = set(_false_flags(query.items(), _OF_READS))
    else:
        is_read = described.reads or request.method in ("GET", "HEAD")
        own = {param.name: param for param in described.query if param.where == "query"}
        known = (_OF_READS if is_read else _OF_WRITES) | own
        if not known.keys() >= set(query):
            _refuse_unknown(query.items(), known, is_read=is_read)
        unset = set(_false_flags(query.items(), known))
    if not unset:
        return request
    kept = [(name, value) for name, value in query.items() if name not in unset]
    return request.clone(rel_url=request.rel_url.with_query(kept))


def _refuse_unknown(
    pairs: Iterable[tuple[str, str]], known: Mapping[str, Param], *, is_read: bool
) -> None:
    """Raise InvalidRequest for the first undeclared parameter that may not be ignored."""
    unknown = [(name, value) for name, value in pairs if name and name not in known]
    if len(dict(unknown)) > _UNKNOWN_NAMES_MAX:
        raise InvalidRequest(f"More than {_UNKNOWN_NAMES_MAX} unknown parameters")
    for name, value in dict.fromkeys(unknown):
        if fold(name) in _TENANCY:
            refuse_tenancy(f"?{name}", value)
        elif not is_read or not _may_ignore(name, value, known):
            meant = "dc" if fold(name) == "datacenter" else name
            hint = "" if name in _SELECTORS else did_you_mean(meant, known)
            raise InvalidRequest(f"This route has no parameter {quoted(name[:64])}{hint}")


def _may_ignore(name: str, value: str, known: Mapping[str, Param]) -> bool:
    """Return whether a read is right without an undeclared parameter."""
    if name == "passing":
        return value.lower() in _FALSE
    if name in _SELECTORS:
        return not value and name != "at"
    return name == _SEPERATOR or not near_name(name, (*known, "datacenter"))


def _false_flags(pairs: Iterable[tuple[str, str]], known: Mapping[str, Param]) -> Iterator[str]:
    """Check the values of the declared parameters, and yield the flags that are false."""
    seen: dict[str, str | bool] = {}
    for name, text in pairs:
        if (param := known.get(name)) is None or param.repeats:
            continue
        value = _flag(name, text) if param.kind is Flag else text
        if seen.setdefault(name, value) != value:
            raise InvalidRequest(f"?{name} is given twice, with different values")
        if value is False:
            yield name
        elif name == "cas" and not value:  # as from an unset variable of a shell
            raise InvalidRequest('Invalid cas value "": it must be an unsigned number')


def _flag(name: str, text: str) -> bool:
    if (word := text.lower()) in _TRUE or word in _FALSE:
        return word in _TRUE
    raise InvalidRequest(f"Invalid value for ?{name}: {quoted(text[:64])} is not true or false")


async def refuse_undeclared_body(request: web.Request) -> None:
    """Raise InvalidRequest if a write that takes no body has one, other than empty JSON."""
    described = operation_of(request.match_info.handler)
    if described is None or described.body is not None or request.method in ("GET", "HEAD"):
        return
    if (request.content_length or 0) > _EMPTY_BODY_BYTES_MAX or not _is_empty(await request.read()):
        raise InvalidRequest("This route takes no body: its input is in the path and the query")


def _is_empty(data: bytes) -> bool:
    try:
        return not data.strip() or is_zero(json.loads(data[:_EMPTY_BODY_BYTES_MAX]))
    except InvalidRequest:
        return False
