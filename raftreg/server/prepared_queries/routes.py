"""/v1/query: https://developer.hashicorp.com/consul/api-docs/query."""

from collections.abc import Iterable

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import Changes
from raftreg.core.commands import QueryDelete, QuerySet
from raftreg.core.datacenters.catalog import remote_instance, remote_node
from raftreg.core.prepared_queries import operations as prepared_queries
from raftreg.core.reads import ServiceEntry
from raftreg.core.results import Outcome, Refused
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.http.access.early_refusal import refuse_early
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, Authorization, authorization_of
from raftreg.http.operation import Flag, IdJson, Param, Unsigned, route
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reads.catalog_queries import health_json
from raftreg.http.reply import TEXT, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import address_of, agent_of
from raftreg.model import PreparedQuery
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.json import dumps
from raftreg.server.access.base import CREATES, creates
from raftreg.server.access.permissions import require_by_state
from raftreg.server.context import Context
from raftreg.server.datacenters.lookups import confirm_copy, copy_head
from raftreg.server.datacenters.protocol import FROM
from raftreg.server.datacenters.remote import Remote
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.prepared_queries.execution import Executed, QueryClient, QueryRunner
from raftreg.server.prepared_queries.json import (
    BODY_BYTES_MAX,
    ExecuteJson,
    ExplainJson,
    QueryBody,
    QueryJson,
    QueryNames,
    query_json,
)
from raftreg.server.prepared_queries.json import query_of as prepared_query_of
from raftreg.server.sessions.permissions import require_session
from raftreg.server.writes import REQUEST_ID_HEADER, RefusedByRules, write_head

LIMIT_MAX = 1 << 31
#: A list of so few entries is encoded by one call.
_AT_ONCE_MAX = 16
_NOT_FOUND = b"Query not found"
_LIMIT = Param("limit", "largest number of instances; 0 for all", Unsigned)
_NEAR = Param("near", "sort by distance from this node, `_agent` or `_ip`")
_UNKNOWN = {404: "no such query"}
_OWNERS = (Resource.QUERY, Resource.SESSION)


class PreparedQueries(Endpoints):
    """Endpoints of prepared queries.

    Args:
        context: The parts of the server.
        runner: Executes queries.
        remotes: Has the copies to which queries fail over.
    """

    def __init__(self, context: Context, runner: QueryRunner, remotes: Remotes) -> None:
        super().__init__(context)
        self._runner = runner
        self._remotes = remotes

    # -- writes ------------------------------------------------------------------------------

    @route("POST /v1/query", needs=BY_HANDLER, body=QueryBody, answer=IdJson)
    async def create(self, request: web.Request) -> Reply:
        """Creates a prepared query."""
        body = await self._body(request)
        if body.get("ID", ""):
            raise InvalidRequest("ID must be empty when creating a new prepared query")
        command = QuerySet(query=prepared_query_of(body, self._context.new_id()))
        outcome = await self._write(request, command)
        return Reply(dumps({"ID": outcome.result}), head=write_head(outcome))

    @route(
        "PUT /v1/query/{id:[^/]*}",
        needs=BY_HANDLER,
        query=[CREATES],
        body=QueryBody,
        also=_UNKNOWN,
    )
    async def update(self, request: web.Request) -> Reply:
        """Replaces a prepared query.

        Without `Name` in the body the query keeps its name.
        """
        query_id = _id_of(request)
        body = await self._body(request)
        query = prepared_query_of(body, query_id)
        update = not creates(request, query_id)
        command = QuerySet(query=query, update=update, keep_name="Name" not in body)
        outcome = await self._write(request, command)
        return Reply(b"", kind=TEXT, head=write_head(outcome))

    @route("DELETE /v1/query/{id:[^/]*}", needs=BY_HANDLER, also=_UNKNOWN)
    async def delete(self, request: web.Request) -> Reply:
        """Deletes a prepared query."""
        outcome = await self._write(request, QueryDelete(id=_id_of(request)))
        return Reply(b"", kind=TEXT, head=write_head(outcome))

    async def _write(self, request: web.Request, command: QuerySet | QueryDelete) -> Outcome:
        """Propose a command, if the caller may write the present query and the new one."""
        reads = self._context.reads
        await require_by_state(
            reads, request, lambda access: _require(access, reads.state, command)
        )
        access = authorization_of(request)
        # Only the log knows the outcome of a writer's first attempt.
        is_repeatable = REQUEST_ID_HEADER in request.headers and any(
            access.rights.allows_any(owner, Level.WRITE) for owner in _OWNERS
        )
        if access is not UNCHECKED and not is_repeatable:
            _refuse_missing(reads.state, command)
        return await self._context.writes.run(request, command)

    async def _body(self, request: web.Request) -> QueryBody:
        """Read the body of a write.

        The body must not name another datacenter, and the caller must be allowed to write its name.
        """
        obj = await json_body(request, BODY_BYTES_MAX)
        names = convert(QueryNames, obj, Rules.PARTIAL)
        self._context.check_datacenter(names.get("Datacenter", ""))
        if names.get("Name") or names.get("Template", {}).get("Type"):
            refuse_early(authorization_of(request), Resource.QUERY, names.get("Name", ""))
        return convert(QueryBody, obj)

    # -- reads -------------------------------------------------------------------------------

    @route("GET /v1/query", needs=BY_HANDLER, reads=True, answer=list[QueryJson])
    async def all(self, request: web.Request) -> Reply:
        """Lists the prepared queries."""
        reading = ReadRequest(self._context, request)
        found = await reading.find(prepared_queries.topics_queries(), prepared_queries.query_list)
        rows = [row for row in found.value if _is_listed(reading.access, row)]
        return reading.reply(found.index, map(query_json, rows))

    @route(
        "GET /v1/query/{id:[^/]*}",
        needs=BY_HANDLER,
        reads=True,
        answer=list[QueryJson],
        also=_UNKNOWN,
    )
    async def one(self, request: web.Request) -> Reply:
        """Shows a prepared query."""
        query_id = _id_of(request)
        reading = ReadRequest(self._context, request)
        found = await reading.find(
            prepared_queries.topics_query(query_id),
            lambda state: prepared_queries.query_get(state, query_id),
        )
        if found.value is None:
            return Reply(_NOT_FOUND, 404, TEXT, reading.head(found.index))
        if _has_name(found.value):
            told = (Resource.QUERY, query_id)
            reading.access.require(Resource.QUERY, found.value.name, Level.READ, told)
        return reading.reply(found.index, [query_json(found.value)])

    @route(
        "GET /v1/query/{id:(?s:.+)}/execute",
        needs=BY_HANDLER,
        reads=True,
        query=[_NEAR, _LIMIT, Param("connect", "only Connect-capable instances", Flag)],
        answer=ExecuteJson,
        also=_UNKNOWN,
    )
    async def execute(self, request: web.Request) -> Reply:
        """Executes a prepared query, by id or name."""
        # The index is that of the whole registry: as in Consul, an execution can't block.
        reading = ReadRequest(self._context, request)
        limit = _limit_of(request)
        index = await reading.ready()
        is_remote, options = FROM in request.query, reading.options
        confirmed: dict[Remote, bool] = {}
        while done := self._runner.execute(
            request.match_info["id"],
            reading.access,
            QueryClient(agent_of(request), address_of(request), is_remote),
            near=options.near,
            limit=limit,
            connect="connect" in request.query,
        ):
            used = [self._remotes.by_name[name] for name in done.copies]
            if await _confirm_new(used, options, confirmed):
                reading.check()
                continue
            heads = (copy_head(each, options, is_confirmed=confirmed[each]) for each in used)
            body = self._executed(done, request.query["dc"] if is_remote else "")
            return reading.reply(index, body, *heads)
        return Reply(_NOT_FOUND, 404, TEXT, reading.head(index))

    @route(
        "GET /v1/query/{id:(?s:.+)}/explain",
        needs=BY_HANDLER,
        reads=True,
        answer=ExplainJson,
        also=_UNKNOWN,
    )
    async def explain(self, request: web.Request) -> Reply:
        """Shows the query that a name matches, with its template filled in."""
        reading = ReadRequest(self._context, request)
        index = await reading.ready()
        name = request.match_info["id"]
        query = self._runner.resolve(name)
        # A template has its own name, such as `geo-`. A missing query needs the same permission.
        if query is None or _has_name(query):
            of = name if query is None or query.name == "" else query.name
            reading.access.require(Resource.QUERY, of, Level.READ, (Resource.QUERY, name))
        if query is None:
            return Reply(_NOT_FOUND, 404, TEXT, reading.head(index))
        return reading.reply(index, ExplainJson(Query=query_json(query)))

    def _executed(self, done: Executed, public_name: str) -> dict[str, object]:
        """Return an `ExecuteJson` whose entries are made on demand, unless they are few.

        A caller in another datacenter gets the `public_name` of this one, and `wan` addresses.
        """
        entries: Iterable[ServiceEntry] = done.entries
        if public_name:
            entries = (_remote_entry(each, public_name) for each in entries)
        nodes = map(health_json, entries)
        return {
            "Service": done.service,
            "Nodes": list(nodes) if len(done.entries) <= _AT_ONCE_MAX else nodes,
            "DNS": {"TTL": done.query.dns_ttl},
            "Datacenter": done.datacenter or public_name or self._datacenter,
            "Failovers": done.failovers,
        }


async def _confirm_new(
    used: Iterable[Remote], options: ReadOptions, confirmed: dict[Remote, bool]
) -> bool:
    """Add the result of `confirm_copy` for each new datacenter; True if it may have waited."""
    new = [each for each in used if each not in confirmed]
    for each in new:
        confirmed[each] = await confirm_copy(each, options)
    return bool(new) and options.consistency is not Consistency.STALE


def _remote_entry(entry: ServiceEntry, datacenter: str) -> ServiceEntry:
    node = remote_node(entry.node, datacenter)
    return ServiceEntry(node, remote_instance(entry.service, node), entry.checks)


def _has_name(query: PreparedQuery) -> bool:
    """Return whether rules for queries apply. The id of any other query is enough to read it."""
    return bool(query.name or query.template.type)


def _require(access: Authorization, state: State, command: QuerySet | QueryDelete) -> None:
    """Check the permissions for the present query with the id of a command, and the new one."""
    query_id = command.id if isinstance(command, QueryDelete) else command.query.id
    present = state.queries.rows.get(query_id)
    if present is not None:
        _require_write(access, state, present, (Resource.QUERY, query_id))
    if isinstance(command, QuerySet):
        keeps_name = command.keep_name and present is not None and bool(present.name)
        if _has_name(command.query) or not keeps_name:
            _require_write(access, state, command.query)


def _require_write(
    access: Authorization,
    state: State,
    query: PreparedQuery,
    told: tuple[Resource, str] | None = None,
) -> None:
    """Check `query:write`; for a query without a name, the permission for its session.

    A missing session needs none: see `_refuse_missing`.
    """
    if _has_name(query):
        access.require(Resource.QUERY, query.name, Level.WRITE, told)
    elif (session := state.sessions.get(query.session)) is not None:
        require_session(access, session, told)


def _refuse_missing(state: State, command: QuerySet | QueryDelete) -> None:
    """Refuse a command that needed no permission, since its query or session is missing.

    Raises:
        RefusedByRules: The state machine would refuse it.
    """
    query_id = command.id if isinstance(command, QueryDelete) else command.query.id
    present = state.queries.rows.get(query_id)
    if present is not None:
        return
    if isinstance(command, QueryDelete) or command.update:
        raise RefusedByRules(prepared_queries.missing_query(query_id))
    if not _has_name(command.query) and command.query.session not in state.sessions:
        refused = prepared_queries.write(State(), command, Changes())  # has no session either
        assert isinstance(refused, Refused)
        raise RefusedByRules(refused)


def _is_listed(access: Authorization, query: PreparedQuery) -> bool:
    """Return whether a list shows a query: one without a name only to who manages tokens."""
    if _has_name(query):
        return access.shows(Resource.QUERY, query.name)
    return access.rights.allows(Resource.ACL, "", Level.WRITE)


def _id_of(request: web.Request) -> str:
    query_id = request.match_info["id"]
    if not query_id:
        raise InvalidRequest("Missing Query ID")
    return query_id


def _limit_of(request: web.Request) -> int:
    """Return `?limit`; 0 without it. Zero and negative numbers mean no limit, as in Consul."""
    text = query_of(request).get("limit", "")
    if not text:
        return 0
    try:
        limit = int(text)
    except ValueError:
        raise InvalidRequest(f"Bad limit: {text[:32]!r} is not a number") from None
    if not -LIMIT_MAX < limit < LIMIT_MAX:
        raise InvalidRequest(f"Bad limit: {text[:32]!r} is out of range")
    return limit
