"""The query string and the read options of an aiohttp request; `params` has the parsers."""

import msgspec
from aiohttp import web

from raftreg.http.cache_control import read_cache_control
from raftreg.http.params import NO_QUERY, Query, ReadOptions, read_options


def query_of(request: web.Request) -> Query:
    """Return the parsed query string of a request."""
    return Query(request.query.items()) if request.query_string else NO_QUERY


def options_of(request: web.Request) -> ReadOptions:
    """Parse and check the options of a request.

    Raises:
        InvalidRequest: An option is invalid.
    """
    options = read_options(query_of(request))
    if options.cached:
        control = read_cache_control(request.headers.get("Cache-Control", ""))
        max_age_s = control.max_age_s
        if max_age_s is not None:
            return msgspec.structs.replace(options, max_age_s=max_age_s)
    return options
