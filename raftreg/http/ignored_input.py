"""Warns of the parameters and fields of a request that its route does not declare.

Programs written for Consul send more than raftreg reads, so most routes can't refuse such input.
"""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from itertools import chain, islice
from json import dumps
from typing import Final

from aiohttp import web

from raftreg.errors import InvalidRequest
from raftreg.http.operation import AnyOf, Operation, Raw, operation_of
from raftreg.http.reply import Reply, header
from raftreg.http.request_body import BODY
from raftreg.schema.bodies import Unknown, unknown_fields
from raftreg.schema.fields import fold

WARNING_HEADER: Final = "X-Raftreg-Warning"
#: Further warnings of a handler about the body.
REMARKS: Final = web.RequestKey("REMARKS", list[str])
_NAMED_MAX: Final = 4
_VALUES_MAX: Final = 32
_NAME_CHARS_MAX: Final = 64
_REMARK_CHARS_MAX: Final = 300
_UNPRINTABLE: Final = re.compile("[^ -~]")
#: Clients add these to all requests. A route that has no use for them is right without them.
_OF_ALL: Final = ("dc", "token", "pretty", "stale", "consistent", "cached", "max_stale", "max_age")
_OF_READS: Final = ("index", "wait", "filter")
#: Routes don't declare these: the moment, a misspelling of Consul's first clients, and the marks of
#: requests that servers forward.
_UNDECLARED: Final = (
    "at",
    "seperator",
    "from-dc",
    "dc-index",
    "from-cluster",
    "raftreg-for-consul",
)
_TENANCY: Final = ("ns", "partition")
_WITH_PAST: Final = ("/v1/health/service/", "/v1/kv/")


def check_moment(request: web.Request) -> None:
    """Refuse `?at=` on a route of the API that would act on the present state instead."""
    if "at" not in request.rel_url.query or request.match_info.http_exception is not None:
        return
    has_past = request.method in ("GET", "HEAD") and request.path.startswith(_WITH_PAST)
    if not has_past and request.path.startswith("/v1/"):
        raise InvalidRequest("?at is only allowed for GET /v1/health/service/NAME and /v1/kv/KEY")


def warn_of_ignored(request: web.Request, response: web.StreamResponse) -> None:
    """Add the warning to a response that is not sent yet, unless a server has done so."""
    body = request.pop(BODY, None)
    if not (body or request.query_string):
        return
    described = operation_of(request.match_info.handler)
    if described is None or response.prepared:
        return
    unknown = _parameters(request, described)
    if body and response.status != 403 and not isinstance(described.body, AnyOf | Raw):
        unknown = chain(unknown, unknown_fields(described.body, body))
    # A refusal that names the input has not ignored it.
    refusal = response.status == 400 and isinstance(response, web.Response) and response.text
    ignored = (each for each in unknown if each.name[:_NAME_CHARS_MAX] not in (refusal or ""))
    remarks = (
        _UNPRINTABLE.sub("?", f"{each[:_REMARK_CHARS_MAX]}.") for each in request.get(REMARKS, ())
    )
    if not (text := " ".join(islice(chain(remarks, map(_sentence, ignored)), _NAMED_MAX))):
        return
    if not isinstance(response, Reply):
        response.headers.setdefault(WARNING_HEADER, text)
    elif WARNING_HEADER.lower().encode() not in response.head.lower():
        response.head += header(WARNING_HEADER, text)


def ignored_values(request: web.Request, body: Mapping[str, object]) -> dict[str, object]:
    """Return the first unknown parameters, and unknown fields at the top of a body, by name."""
    described = operation_of(request.match_info.handler)
    if described is None:
        return {}
    unknown = chain(_parameters(request, described), unknown_fields(described.body, body))
    return {
        each.name: (body if each.kind == "field" else request.query)[each.name]
        for each in islice(unknown, _VALUES_MAX)
        if not each.where
    }


def _parameters(request: web.Request, described: Operation) -> Iterator[Unknown]:
    own = [param.name for param in described.query if param.where == "query"]
    known = (*own, *_OF_ALL, *(_OF_READS if described.reads else ()))
    for name, value in dict(request.query).items():
        is_default = name in _TENANCY and value in ("", "default")
        if name and name not in known and name not in _UNDECLARED and not is_default:
            yield Unknown("", name, known, "parameter")


def _sentence(unknown: Unknown) -> str:
    """Describe an unknown name in ASCII, with the most similar known one."""
    name = unknown.name[:_NAME_CHARS_MAX]
    names = {fold(each): each for each in unknown.known if fold(each)[0] == fold(name)[:1]}
    similar = get_close_matches(fold(name), names, n=1, cutoff=0.65)
    end = f'; did you mean "{names[similar[0]]}"?' if similar else "."
    shown = dumps(unknown.where[-_NAME_CHARS_MAX:] + name)
    return f"The {unknown.kind} {shown} is unknown and was ignored{end}"
