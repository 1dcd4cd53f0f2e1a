"""/v1/connect/intentions: https://developer.hashicorp.com/consul/api-docs/connect/intentions."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, Any, Literal, NotRequired, TypedDict
from uuid import UUID

from aiohttp import web
from msgspec import Meta as Limits
from msgspec.structs import replace

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import fold
from raftreg.core.commands import IntentionDelete, IntentionSet
from raftreg.core.config import intentions
from raftreg.core.config.entries import DATACENTERS, SERVICE_INTENTIONS
from raftreg.core.config.entries.access import Permission
from raftreg.core.config.entries.common import Pairs
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.intentions import Intention, split_caller
from raftreg.core.datacenters.directory import LOCAL, directory_of
from raftreg.core.reads import Found
from raftreg.core.results import Outcome
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.http.access.early_refusal import refuse_early
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, Authorization, authorization_of
from raftreg.http.operation import FILTER, Flag, IdJson, Param, route
from raftreg.http.reply import TEXT, TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import STAMP, sees_actors, stamp_of
from raftreg.runtime.slices import finish, listed
from raftreg.schema.bodies import Rules, convert, text_in
from raftreg.schema.config.ignored_limits import in_fields, refuse_ignored
from raftreg.schema.fields import meta_of, name_of
from raftreg.schema.filter import compile_filter, selected
from raftreg.schema.filter_fields import fields_of
from raftreg.schema.json import dumps
from raftreg.server.access.permissions import (
    require_by_state,
    require_intention,
    shows_intention,
    unwritten_head,
)
from raftreg.server.config.caller_tokens import with_tokens
from raftreg.server.config.json import IntentionJson, intention_json
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.writes import repeatable_id, write_head

NAMES_MAX = 256  #: in one `match`
PREFIX = "/v1/connect/intentions"
_TOPICS = (*reads.topics_config(SERVICE_INTENTIONS), *reads.topics_config(DATACENTERS))
_NAMESPACED = re.compile(r"(?:(?P<partition>[^/]*)/)?(?:(?P<namespace>[^/]*)/)?(?P<name>[^/]+)\Z")
_FIELDS = fields_of(
    IntentionJson, Permissions=None, CreatedAt=None, UpdatedAt=None, SourceTokens=None
)
_SOURCE = Param(
    "source",
    "the calling service, or `*`; `peer:DATACENTER/NAME` names its datacenter",
    required=True,
)
_DESTINATION = Param("destination", "the called service, or `*`", required=True)


class IntentionBody(TypedDict, total=False):
    """An intention to write. Fields that only the server sets are accepted and ignored.

    Only an intention that denies may name a namespace or partition other than `default` or `*`.
    `SourcePeer` may only repeat the datacenter in the parameter `source`.
    """

    ID: str
    Description: Annotated[str, Limits(max_length=512)]
    SourcePeer: str
    SourcePartition: str
    SourceNS: str
    SourceName: str
    DestinationPartition: str
    DestinationNS: str
    DestinationName: str
    SourceType: Literal["", "consul"]
    Action: Literal["", "allow", "deny"]
    Permissions: Annotated[list[Permission], Limits(max_length=1024)]
    Meta: Pairs
    Precedence: int
    CreatedAt: str
    UpdatedAt: str
    DefaultAddr: str
    DefaultPort: int


class IntentionCheckJson(TypedDict):
    """Result of a check. `Reason` is present if the caller's datacenter may not call at all."""

    Allowed: bool
    Reason: NotRequired[str]


class Intentions(Endpoints):
    """Endpoints of intentions."""

    # -- reads ---------------------------------------------------------------------------------

    @route(
        "GET /v1/connect/intentions",
        needs=BY_HANDLER,
        reads=True,
        query=[FILTER],
        answer=list[IntentionJson],
    )
    async def all(self, request: web.Request) -> Reply:
        """Lists the intentions."""
        reading = ReadRequest(self._context, request)
        matches = compile_filter(reading.options.filter, _FIELDS)
        found = await self._find(reading, intentions.all_intentions)
        shown = await finish(
            listed(
                row if shows_intention(reading.access, row.source, row.destination) else None
                for row in found.value
            )
        )
        rows = await finish(listed(selected(shown, intention_json, matches)))
        return reading.reply(found.index, rows)

    @route(
        "GET /v1/connect/intentions/{id}",
        needs=BY_HANDLER,
        reads=True,
        answer=IntentionJson,
        also={404: "there is none with this id"},
    )
    async def read(self, request: web.Request) -> Reply:
        """Reads an intention by its id."""
        intention_id = _id_of(request)
        return await self._read_one(request, lambda table: intentions.by_id(table, intention_id))

    @route(
        "GET /v1/connect/intentions/exact",
        needs=BY_HANDLER,
        reads=True,
        query=[_SOURCE, _DESTINATION],
        answer=IntentionJson,
        also={404: "no such intention"},
    )
    async def read_exact(self, request: web.Request) -> Reply:
        """Reads the intention of a source and a destination.

        `*` matches only itself.
        """
        source, destination, peer = _pair(request)
        require_intention(authorization_of(request), source, destination)

        def exact(table: ConfigTable) -> Intention | None:
            pair = intentions.spelled(table, source, destination, peer)
            return intentions.exact(table, *pair, peer)

        return await self._read_one(request, exact)

    @route(
        "GET /v1/connect/intentions/match",
        needs=BY_HANDLER,
        reads=True,
        query=[
            Param(
                "by",
                "side of the call that `name` is on",
                Literal["source", "destination"],
                required=True,
            ),
            Param(
                "name",
                "a service; a source may be `peer:DATACENTER/NAME`",
                required=True,
                repeats=True,
            ),
            Param("peers", "list the intentions with `SourcePeer` unchanged", Flag),
            Param("tokens", "add `SourceTokens` for allowed sources, if the caller may", Flag),
        ],
        answer=dict[str, list[IntentionJson]],
    )
    async def match(self, request: web.Request) -> Reply:
        """Lists the intentions for calls from or to services.

        Without `peers`, the result is safe for clients that ignore `SourcePeer`: an intention with
        that field is left out if it allows all calls, and denies otherwise.

        `SourceTokens` needs access control, and `acl` read. A blocking query does not wait for it.
        """
        reading = ReadRequest(self._context, request)
        params = query_of(request)
        by = params.get("by", "")
        if by not in _MATCHING:
            raise InvalidRequest("'by' parameter must be one of 'source' or 'destination'")
        names = params.all("name")
        if not 0 < len(names) <= NAMES_MAX:
            missing = "required query parameter 'name' not set"
            raise InvalidRequest(f"at most {NAMES_MAX} names per request" if names else missing)
        asked = {
            name: _source(name, "name") if by == "source" else (_plain(name, "name"), "")
            for name in names
        }
        for name, _ in asked.values():
            reading.require(Resource.INTENTION, name)
        found = await self._find(reading, lambda table: table)

        def matching(table: ConfigTable, name: str, peer: str) -> list[Intention]:
            every = _MATCHING[by](table, name)
            if peer:
                return intentions.for_datacenter(table, every, peer)
            return every if "peers" in params else intentions.without_peers(every)

        table, writes = found.value, found.value.writes
        lists = await finish(listed(matching(table, *each) for each in asked.values()))
        if table.writes != writes:  # the lists may mix two versions of the entries
            table = table.fork()
            lists = await finish(listed(matching(table, *each) for each in asked.values()))
        rows = {name: map(intention_json, each) for name, each in zip(asked, lists, strict=True)}
        if "tokens" in params and reading.access.principal and sees_actors(reading.access):
            context = self._context
            added = {name: await finish(with_tokens(context, each)) for name, each in rows.items()}
            return reading.reply(found.index, added)
        return reading.reply(found.index, rows)

    @route(
        "GET /v1/connect/intentions/check",
        needs=BY_HANDLER,
        reads=True,
        query=[
            _SOURCE,
            _DESTINATION,
            Param("source-type", "the only type is `consul`", Literal["consul"]),
        ],
        answer=IntentionCheckJson,
    )
    async def check(self, request: web.Request) -> Reply:
        """Checks whether a service may call another.

        `Allowed` is false if the intention has permissions, which decide for each request. Without
        an intention it is true, whatever the default policy of access control is. A source without
        `peer:` is local. Another datacenter also needs a grant.
        """
        reading = ReadRequest(self._context, request)
        source, destination, peer = _pair(request)
        reading.require(Resource.SERVICE, destination)
        found = await self._find(reading, lambda table: _checked(table, source, destination, peer))
        return reading.reply(found.index, found.value)

    # -- writes --------------------------------------------------------------------------------

    @route(
        "POST /v1/connect/intentions",
        needs=BY_HANDLER,
        query=STAMP,
        body=IntentionBody,
        answer=IdJson,
    )
    async def create(self, request: web.Request) -> Reply:
        """Creates an intention."""
        body = await self._body(request)
        names = _names_in(body)
        new_id = repeatable_id(request, *names) or self._context.new_id()
        command = self._command(body, *names, id=new_id)
        outcome = await self._write(request, command)
        return Reply(dumps(IdJson(ID=command.id)), head=write_head(outcome))

    @route(
        "PUT /v1/connect/intentions/{id}",
        needs=BY_HANDLER,
        query=STAMP,
        body=IntentionBody,
        answer=IdJson,
        also={404: "there is none with this id"},
    )
    async def update(self, request: web.Request) -> Reply:
        """Changes an intention by its id.

        Its destination can't change.
        """
        intention_id = _id_of(request)
        body = await self._body(request)
        command = self._command(body, *_names_in(body), id=intention_id, update=True)
        outcome = await self._write(request, command)
        return Reply(dumps(IdJson(ID=intention_id)), head=write_head(outcome))

    @route("DELETE /v1/connect/intentions/{id}", needs=BY_HANDLER, query=STAMP, answer=bool)
    async def delete(self, request: web.Request) -> Reply:
        """Deletes an intention by its id."""
        return await self._delete(request, IntentionDelete(id=_id_of(request)))

    @route(
        "PUT /v1/connect/intentions/exact",
        needs=BY_HANDLER,
        query=[_SOURCE, _DESTINATION, *STAMP],
        body=IntentionBody,
        answer=bool,
    )
    async def write_exact(self, request: web.Request) -> Reply:
        """Writes the intention of a source and a destination."""
        source, destination, peer = _pair(request)
        body = await self._body(request, destination, peer)
        if body.get("Meta"):
            raise InvalidRequest("Meta must not be specified: it belongs to the config entry")
        command = replace(self._command(body, source, destination), peer=peer)
        outcome = await self._write(request, command)
        return Reply(TRUE, head=write_head(outcome))

    @route(
        "DELETE /v1/connect/intentions/exact",
        needs=BY_HANDLER,
        query=[_SOURCE, _DESTINATION, *STAMP],
        answer=bool,
    )
    async def delete_exact(self, request: web.Request) -> Reply:
        """Deletes the intention of a source and a destination."""
        source, destination, peer = _pair(request)
        command = IntentionDelete(source=source, destination=destination, peer=peer)
        return await self._delete(request, command)

    # -- shared parts --------------------------------------------------------------------------

    async def _find(self, reading: ReadRequest, ask: Callable[[ConfigTable], Any]) -> Found[Any]:
        """Run a query over the configuration entries; a blocking one if the options ask for it."""

        def query(state: State) -> Found[Any]:
            index = reads.config_index(state, SERVICE_INTENTIONS, DATACENTERS)
            return Found(index, ask(state.config))

        return await reading.find(_TOPICS, query)

    async def _read_one(
        self, request: web.Request, ask: Callable[[ConfigTable], Intention | None]
    ) -> Reply:
        """Return the intention that a query finds; 404 if it finds None."""
        reading = ReadRequest(self._context, request)
        found = await self._find(reading, ask)
        if found.value is None:
            return Reply(b"Intention not found", 404, TEXT, reading.head(found.index))
        named = request.match_info.get("id", "")
        require_intention(reading.access, found.value.source, found.value.destination, named)
        return reading.reply(found.index, intention_json(found.value))

    async def _body(
        self, request: web.Request, destination: str = "", peer: str = ""
    ) -> IntentionBody:
        """Read the intention for a destination ("" for that in the body) and the query's peer."""
        body = await json_body(request)
        named = text_in(body, "DestinationName")
        access = authorization_of(request)
        if destination or named or not access.rights.allows_any(Resource.INTENTION, Level.WRITE):
            refuse_early(access, Resource.INTENTION, destination or named)
        found = convert(IntentionBody, body, Rules.WEAK)
        if fold(found.get("SourcePeer", "")) not in ("", peer):
            raise InvalidRequest(f"SourcePeer needs {PREFIX}/exact?source=peer:DATACENTER/NAME")
        if found.get("Action") != "deny":
            refuse_ignored(_ignored_limits(found, query_of(request)))
        return found

    def _command(
        self,
        body: IntentionBody,
        source: str,
        destination: str,
        *,
        id: str = "",  # noqa: A002 - the field's name
        update: bool = False,
    ) -> IntentionSet:
        """Build the command that writes an intention."""
        return IntentionSet(
            source=source,
            destination=destination,
            id=id,
            update=update,
            action=body.get("Action", ""),
            permissions=tuple(map(dict, body.get("Permissions", ()))),
            description=body.get("Description", ""),
            meta=meta_of(body.get("Meta", {}), "Intention"),
            written_ms=int(self._context.clock.wall() * 1000),
        )

    async def _write(self, request: web.Request, command: IntentionSet) -> Outcome:
        """Propose a command, if the caller may."""
        await self._require_write(request, command)
        return await self._propose(request, command)

    async def _propose(
        self, request: web.Request, command: IntentionSet | IntentionDelete
    ) -> Outcome:
        """Propose a command with the names as they are stored, and the author of the request."""
        if command.destination:  # otherwise the command has only an id
            config = self._context.reads.state.config
            pair = intentions.spelled(config, command.source, command.destination, command.peer)
            command = replace(command, source=pair[0], destination=pair[1])
        stamp = stamp_of(request, self._context.clock.wall())
        return await self._context.writes.run(request, replace(command, stamp=stamp))

    async def _require_write(
        self, request: web.Request, command: IntentionSet | IntentionDelete
    ) -> None:
        """Check the permission for the destination, also for that of the present intention."""

        def require(access: Authorization) -> None:
            if command.destination:
                access.require(Resource.INTENTION, command.destination, Level.WRITE)
            if (present := self._with_id(command.id)) is not None:
                told = (Resource.INTENTION, command.id)
                access.require(Resource.INTENTION, present.destination, Level.WRITE, told)

        await require_by_state(self._context.reads, request, require)

    def _with_id(self, intention_id: str) -> Intention | None:
        config = self._context.reads.state.config
        return intentions.by_id(config, intention_id) if intention_id else None

    async def _delete(self, request: web.Request, command: IntentionDelete) -> Reply:
        await self._require_write(request, command)
        is_checked = authorization_of(request) is not UNCHECKED
        if is_checked and command.id and self._with_id(command.id) is None:
            return Reply(TRUE, head=unwritten_head(self._context.reads))
        return Reply(TRUE, head=write_head(await self._propose(request, command)))


_MATCHING: dict[str, Callable[[ConfigTable, str], list[Intention]]] = {
    "source": intentions.matching_source,
    "destination": intentions.matching_destination,
}


def _checked(table: ConfigTable, source: str, destination: str, peer: str) -> IntentionCheckJson:
    """Decide about a connection as a sidecar does: by the grant, then by the intentions."""
    peer = intentions.localised(table, peer or LOCAL)
    if peer != LOCAL:
        other = directory_of(table).peers.get(peer)
        if other is None or not other.may_call(destination):
            lack = "is not joined" if other is None else f"has no grant for {destination}"
            return IntentionCheckJson(Allowed=False, Reason=f"{peer} {lack}")
    found = intentions.deciding(table, source, destination, peer)
    return IntentionCheckJson(Allowed=intentions.is_allowed(found))


def _ignored_limits(body: IntentionBody, query: Mapping[str, str]) -> Iterator[str]:
    """Describe the other namespaces and partitions that a write names, also as in `ops/web`."""
    source = split_caller(query.get("source", ""))[0]
    for side, text in (("Source", source), ("Destination", query.get("destination", ""))):
        yield from in_fields(body, (f"{side}NS", f"{side}Partition"))
        above = text.split("/")[-2::-1]
        yield from in_fields(dict(zip(("Namespace", "Partition"), above, strict=False)))


def _id_of(request: web.Request) -> str:
    """Return the intention's id in the path, as a UUID in lower case.

    Other texts are an InvalidRequest.
    """
    text = request.match_info["id"]
    try:
        return str(UUID(text))
    except ValueError:
        raise InvalidRequest(f"failed intention lookup: {text[:64]!r} is no UUID") from None


def _pair(request: web.Request) -> tuple[str, str, str]:
    """Return `source` and `destination` of the query string, and the peer of the source or "".

    Raises:
        InvalidRequest: One of them is missing or invalid.
    """
    params = query_of(request)
    if params.get("source-type", "consul") != "consul":
        raise InvalidRequest("the only source-type is 'consul'")
    for field in ("source", "destination"):
        if not params.get(field):
            raise InvalidRequest(f"required query parameter {field!r} not set")
    source, peer = _source(params["source"], "source")
    return source, _plain(params["destination"], "destination"), peer


def _source(text: str, what: str) -> tuple[str, str]:
    """Return the name of a source, and its datacenter or ""."""
    rest, peer = split_caller(text)
    if rest != text and not peer:
        raise InvalidRequest(f"{what} {text[:64]!r} is invalid: it names no datacenter")
    return _plain(rest, what), peer


def _plain(text: str, what: str) -> str:
    """Return the name in `name`, `namespace/name` or `partition/namespace/name`."""
    found = _NAMESPACED.match(text)
    if found is None:
        raise InvalidRequest(f"{what} {text[:64]!r} is invalid")
    return name_of(found["name"], what)


def _names_in(body: IntentionBody) -> tuple[str, str]:
    """Return source and destination in a body. A missing one is an InvalidRequest."""
    names = []
    for field in ("SourceName", "DestinationName"):
        if not body.get(field):
            raise InvalidRequest(f"{field} must be set")
        names.append(name_of(body[field], field))
    return names[0], names[1]
