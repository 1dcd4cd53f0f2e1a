"""Collects the services that clients look up by HTTP, for the problems of this process."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from aiohttp import web

from raftreg.core.catalog.missed_services import SAMPLE_MAX, Asked, MissedServices
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.errors import RaftregError
from raftreg.http.params import ReadOptions
from raftreg.http.request_options import options_of, query_of
from raftreg.http.request_origin import agent_of
from raftreg.problems import Problem

_ROUTES: Final = frozenset({"/v1/health/service/{name}", "/v1/catalog/service/{name}"})


def asked_by(service: str, options: ReadOptions) -> tuple[Asked, ...]:
    """Return what a request looks up; nothing for a watch, which may wait for a service."""
    if options.index or options.dc or options.peer:
        return ()
    return tuple(Asked(fold(service), fold(tag), options.passing) for tag in options.tags or [""])


class HttpLookups:
    """The lookups of this host's clients. Those that an agent forwards count at that agent."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._asked: set[Asked] = set()
        self._missed = MissedServices("HTTP", now)

    def note(self, asked: tuple[Asked, ...]) -> None:
        """Note the result of `asked_by`."""
        if len(self._asked) < SAMPLE_MAX:
            self._asked.update(asked)

    def note_request(self, request: web.Request, route: str, status: int) -> None:
        """Note an answered request, if it has looked up the present instances of a service."""
        is_lookup = status == 200 and route in _ROUTES
        if is_lookup and not agent_of(request) and "at" not in query_of(request):
            with suppress(RaftregError):
                self.note(asked_by(request.match_info["name"], options_of(request)))

    def look(self, catalog: Catalog) -> None:
        """Judge the lookups since the last look. Call this every few seconds."""
        asked, self._asked = self._asked, set()
        self._missed.look(catalog, asked)

    def problems(self) -> Iterator[Problem]:
        """Yield the services that are still looked up, and no longer found."""
        return self._missed.problems()
