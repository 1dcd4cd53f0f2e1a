"""/v1/problems: what is wrong in the cluster now. Not in Consul."""

from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec
from aiohttp import web

from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.state import State
from raftreg.decoding import JsonDecoder
from raftreg.durations import timestamp
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, Authorization, authorization_of
from raftreg.http.operation import Flag, Param, internal_route, route
from raftreg.http.params import Consistency
from raftreg.http.reply import Reply
from raftreg.http.request_body import read_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import agent_of
from raftreg.problems import OPERATOR, Problem, Read
from raftreg.problems.json import (
    PROBLEMS_PATH,
    REPORT_PATH,
    ListedProblemJson,
    ProblemListJson,
    Report,
    problem_json,
)
from raftreg.runtime.slices import finish
from raftreg.server.catalog.away import hosts_json
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.problems.keeper import ProblemKeeper
from raftreg.server.problems.ledger import Entry, Listing
from raftreg.server.problems.shown_changes import shown_changes

_REPORT_BYTES_MAX: Final = 128 << 10
_HOST_CHARS_MAX: Final = 256
_reports: Final = JsonDecoder[Report](Report)


class ProblemRoutes(Endpoints):
    """Endpoints of the list of problems."""

    def __init__(self, context: Context, keeper: ProblemKeeper) -> None:
        super().__init__(context)
        self._keeper = keeper

    @route(
        f"GET {PROBLEMS_PATH}",
        needs=BY_HANDLER,
        query=[
            Param("subject", "only those of this subject, such as `service web`"),
            Param("stale", "the leader's last result, up to 20 s old", Flag),
        ],
        answer=ProblemListJson,
    )
    async def problems(self, request: web.Request) -> Reply:
        """Lists the current problems of the cluster, with remedies and the changes before them.

        Not in Consul. Needs a leader. A caller gets the problems of the objects that it may read.
        With `operator` read and the whole catalog, it also gets the codes of all others.
        """
        reading = ReadRequest(self._context, request, cacheable=False)
        index = await reading.ready()
        fresh = reading.options.consistency is not Consistency.STALE
        listing = await self._keeper.listing(query_of(request).get("subject", ""), fresh=fresh)
        reading.check()
        found = shown(listing, reading.access, self._context.machine.state)
        if not query_of(request).get("subject"):
            shows = partial(reading.access.rights.allows, Resource.NODE, level=Level.READ)
            hosts = await finish(hosts_json(self._context.machine.state, shows))
            found = msgspec.structs.replace(found, hosts=hosts)
        return reading.reply(index, msgspec.to_builtins(found))

    @internal_route(f"PUT {REPORT_PATH}", needs=BY_HANDLER)
    async def report(self, request: web.Request) -> Reply:
        """Take the problems of an agent; return a `Receipt`."""
        host = agent_of(request)
        authorization_of(request).require(Resource.NODE, host, Level.WRITE)
        if not 0 < len(host) <= _HOST_CHARS_MAX:
            raise InvalidRequest("only an agent reports problems, with the name of its host")
        try:
            problems = _reports.decode(await read_body(request, _REPORT_BYTES_MAX, "report"))
        except msgspec.DecodeError as error:
            raise InvalidRequest(f"Request decode failed: {error}") from error
        return Reply(msgspec.json.encode(await self._keeper.report(host, problems)))


def may_read(rights: Rights, read: Read) -> bool:
    """Return whether some rights have a permission that a problem needs."""
    resource, name = read
    return (rights.allows if name else rights.allows_below)(Resource(resource), name, Level.READ)


def shown(listing: Listing, access: Authorization, state: State) -> ProblemListJson:
    """Return the list for a reader. Whether it is complete depends on the rights alone."""
    is_complete = access.rights.reads_catalog and may_read(access.rights, OPERATOR)
    rows = tuple(_rows(listing, access, state, is_complete=is_complete))
    return ProblemListJson(is_complete, listing.omitted if is_complete else 0, rows)


def _rows(
    listing: Listing, access: Authorization, state: State, *, is_complete: bool
) -> Iterator[ListedProblemJson]:
    for entry in listing.entries:
        lacking = [read for read in entry.problem.reads if not may_read(access.rights, read)]
        if entry.is_listed and (is_complete or not lacking or _lacks_only_peers(entry, lacking)):
            yield problem_json(
                _without_texts(entry.problem, lacking[0][0]) if lacking else entry.problem,
                host=entry.host,
                since=timestamp(entry.since_ms),
                settling=not entry.is_lasting,
                changes=() if lacking else tuple(shown_changes(entry.changes, access, state)),
            )


def _lacks_only_peers(entry: Entry, lacking: list[Read]) -> bool:
    """Return whether a reader of a service lacks only its callers or targets."""
    kind, _, name = entry.problem.subject.partition(" ")
    return all(kind == resource == "service" and other != name for resource, other in lacking)


def _without_texts(problem: Problem, resource: str) -> Problem:
    """Return a problem for a reader who may know only that it exists."""
    is_known = problem.subject.startswith(("service ", "host ", "server ", "datacenter "))
    subject = problem.subject if is_known else ""
    return msgspec.structs.replace(
        problem,
        subject=subject,
        fact=f"The {subject or 'cluster'} has the problem {problem.code}.",
        remedy=f"The details need {resource}:read: run `sudo raftreg status` on a server.",
    )
