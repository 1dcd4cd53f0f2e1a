"""The query string and the read options of an aiohttp request; `params` has the parsers."""

import msgspec
from aiohttp import web

from raftreg.http.cache_control import read_cache_control
from raftreg.http.operation import Flag, operation_of
from raftreg.http.params import FALSE_TEXTS, NO_QUERY, Query, ReadOptions, read_options
from raftreg.http.reply import AGENT_HEADER

_NO = FALSE_TEXTS | {"n", "no", "off"}


def query_of(request: web.Request) -> Query:
    """Return the parsed query string of a request; see `as_meant`."""
    if not request.query_string:
        return NO_QUERY
    return as_meant(request, Query(request.query.items()))


def as_meant(request: web.Request, query: Query) -> Query:
    """Leave out the flags of a write whose value is false: `?recurse=false` deletes no tree.

    Otherwise a flag is set by its presence, as in Consul.
    """
    if request.method in ("GET", "HEAD") or _NO.isdisjoint(map(str.lower, query.values())):
        return query
    described = operation_of(request.match_info.handler)
    flags = [param.name for param in described.query if param.kind is Flag] if described else []
    kept = (name for name in query if name not in flags or query[name].lower() not in _NO)
    return Query((name, value) for name in kept for value in query.all(name))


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
