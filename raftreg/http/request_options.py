"""The query string and the read options of an aiohttp request; `params` has the parsers."""

from __future__ import annotations

import msgspec
from aiohttp import web

from raftreg.http.cache_control import read_cache_control
from raftreg.http.operation import Flag, operation_of
from raftreg.http.params import FALSE_TEXTS, NO_QUERY, Query, ReadOptions, read_options
from raftreg.http.reply import AGENT_HEADER


def query_of(request: web.Request) -> Query:
    """Return the parsed query string of a request.

    A flag is set by its presence, as in Consul. But a write does not get one whose value is false:
    `?recurse=false` must not delete a tree.
    """
    if not request.query_string:
        return NO_QUERY
    pairs = request.query.items()
    if request.method in ("GET", "HEAD") or FALSE_TEXTS.isdisjoint(request.query.values()):
        return Query(pairs)
    described = operation_of(request.match_info.handler)
    flags = [param.name for param in described.query if param.kind is Flag] if described else []
    return Query(pair for pair in pairs if pair[0] not in flags or pair[1] not in FALSE_TEXTS)


def options_of(request: web.Request) -> ReadOptions:
    """Parse and check the options of a request.

    Raises:
        InvalidRequest: An option is invalid.
    """
    options = read_options(query_of(request))
    if options.cached:
        # Agents of earlier versions forward requests without the field, and only those whose client
        # wants newer data than their view has.
        default = "must-revalidate" if AGENT_HEADER in request.headers else ""
        control = read_cache_control(request.headers.get("Cache-Control", default))
        max_age_s = control.max_age_s
        if max_age_s is not None:
            return msgspec.structs.replace(options, max_age_s=max_age_s)
    return options
