"""/v1/config: https://developer.hashicorp.com/consul/api-docs/config."""

from collections.abc import Callable
from functools import partial
from typing import Any

import structlog
from aiohttp import web
from msgspec.structs import replace

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import ConfigDelete, ConfigSet
from raftreg.core.config.entries import KINDS
from raftreg.http.access.permissions import BY_HANDLER, Need, authorization_of
from raftreg.http.operation import FILTER, AnyOf, Flag, Param, Unsigned, route
from raftreg.http.params import parse_uint
from raftreg.http.reply import FALSE, TEXT, TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import options_of, query_of
from raftreg.http.request_origin import STAMP, stamp_of
from raftreg.mesh.rollout.declared import HELD
from raftreg.model import ConfigEntry
from raftreg.runtime.slices import finish, listed
from raftreg.schema import json
from raftreg.schema.config.body import config_entry, entry_filter, known_kind
from raftreg.schema.config.ignored_limits import in_entry, refuse_ignored
from raftreg.schema.config.unapplied import named, warnings
from raftreg.schema.config.versions import VERSIONS_PATH, Versions
from raftreg.schema.filter import selected
from raftreg.server.access.permissions import (
    entry_permission,
    refuse_entry_early,
    require_entry,
    require_entry_write,
    shows_entry,
)
from raftreg.server.config.json import Json, config_entry_json, declared_json
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.writes import write_head

_log = structlog.get_logger(__name__)
CAS = Param("cas", "only if the entry has this ModifyIndex; 0: only if it does not exist", Unsigned)
_DECLARED = Param(
    "declared", "without the fields that a rollout has written; `Rollout` describes them", Flag
)
_ENTRY = AnyOf(tuple(KINDS.values()))


def log_ineffective(entry: ConfigEntry) -> None:
    """Log the settings of an entry that have no effect. `raftreg config write` prints them."""
    for sentence in warnings(entry.kind, named(entry)):
        _log.warning(
            "config_entry_without_effect", kind=entry.kind, name=entry.name, reason=sentence
        )


def require_entry_read(reading: ReadRequest, kind: str, name: str) -> None:
    """Check the permission to read an entry, now and after each wait.

    Raises:
        PermissionDenied: The caller does not have it.
    """
    needed = entry_permission(kind, name, Level.READ)
    if needed is not None:
        reading.require(*needed)


class ConfigEntries(Endpoints):
    """Endpoints of configuration entries."""

    @route("PUT /v1/config", needs=BY_HANDLER, query=[CAS, *STAMP], body=_ENTRY, answer=bool)
    async def write(self, request: web.Request) -> Reply:
        """Writes a configuration entry.

        Keys may be in CamelCase or snake_case. A change that would make a discovery chain
        incomplete or contradictory is refused.
        """
        body, access = await json_body(request), authorization_of(request)
        refuse_entry_early(access, body)
        entry = config_entry(body)
        require_entry_write(access, entry)
        refuse_ignored(in_entry(entry.kind, entry.body))
        stamp = stamp_of(request, self._context.clock.wall())
        entry = replace(entry, name=self._spelling(entry.kind, entry.name))
        command = ConfigSet(entry=entry, cas=self._cas(request), stamp=stamp)
        outcome = await self._context.writes.run(request, command)
        if outcome.result:
            log_ineffective(entry)
        return Reply(TRUE if outcome.result else FALSE, head=write_head(outcome))

    @route(
        "GET /v1/config/{kind}",
        needs=BY_HANDLER,
        reads=True,
        query=[FILTER, _DECLARED],
        answer=list[dict[str, Any]],
    )
    async def list(self, request: web.Request) -> Reply:
        """Lists the configuration entries of a kind."""
        kind = known_kind(request.match_info["kind"])
        reading = ReadRequest(self._context, request)
        matches = entry_filter(kind, reading.options.filter)
        found = await reading.find(
            reads.topics_config(kind), lambda state: reads.config_list(state, kind)
        )
        shown = (entry for entry in found.value if shows_entry(reading.access, kind, entry.name))
        rows = map(self._renderer(request, kind), shown)
        return reading.reply(found.index, await finish(listed(selected(rows, dict, matches))))

    @route(
        "GET /v1/config/{kind}/{name:(?s:.+)}",
        needs=BY_HANDLER,
        reads=True,
        query=[_DECLARED],
        answer=_ENTRY,
        also={404: "no such entry"},
    )
    async def read(self, request: web.Request) -> Reply:
        """Reads a configuration entry."""
        kind, name = known_kind(request.match_info["kind"]), request.match_info["name"]
        reading = ReadRequest(self._context, request)
        require_entry_read(reading, kind, name)
        found = await reading.find(
            reads.topics_config(kind),
            lambda state: reads.config_get(state, kind, state.config.spelling(kind, name)),
        )
        row = found.value and self._renderer(request, kind)(found.value)
        if row is None:
            text = f'Config entry not found for "{kind}" / "{name}"'
            return Reply(text.encode(), 404, TEXT, reading.head(found.index))
        return reading.reply(found.index, row)

    @route(
        "DELETE /v1/config/{kind}/{name:(?s:.+)}",
        needs=BY_HANDLER,
        query=[CAS, *STAMP],
        answer=bool | dict[str, Any],
    )
    async def delete(self, request: web.Request) -> Reply:
        """Deletes a configuration entry; it need not exist.

        An entry that other entries need is not deleted. With `cas` the response says whether the
        entry was deleted; without `cas` it is an empty object.
        """
        # The body is `{}`, or with `?cas` whether the condition held.
        kind, name = known_kind(request.match_info["kind"]), request.match_info["name"]
        require_entry(authorization_of(request), kind, name, Level.WRITE)
        cas = self._cas(request)
        stamp = stamp_of(request, self._context.clock.wall())
        command = ConfigDelete(kind=kind, name=self._spelling(kind, name), cas=cas, stamp=stamp)
        outcome = await self._context.writes.run(request, command)
        answer = b"{}" if cas is None else TRUE if outcome.result else FALSE
        return Reply(answer, head=write_head(outcome))

    @route(
        f"GET {VERSIONS_PATH}",
        needs=Need(Resource.MESH, Level.WRITE),
        query=[
            Param("node", "also require write on this node"),
            Param("service", "also require write on this service"),
        ],
        answer=Versions,
    )
    async def versions(self, request: web.Request) -> Reply:
        """Shows the feature level, and checks the permissions for a later write.

        Not in Consul. `raftreg edge add` and `raftreg external` ask before their first write.
        `OldAgents` is always empty.
        """
        for resource in (Resource.NODE, Resource.SERVICE):
            if name := query_of(request).get(resource.value):
                authorization_of(request).require(resource, name, Level.WRITE)
        await self._context.reads.ready(options_of(request))
        return Reply(json.dumps(Versions(self._context.reads.state.level)))

    def _renderer(self, request: web.Request, kind: str) -> Callable[[ConfigEntry], Json | None]:
        """Return the function that renders the present entries of a kind; None leaves one out."""
        if "declared" not in query_of(request) or kind not in HELD:
            return config_entry_json
        table = self._context.reads.state.config
        return partial(declared_json, table if "name" in request.match_info else table.fork())

    def _spelling(self, kind: str, name: str) -> str:
        """Return the stored name that equals a name in any letter case; else the name itself."""
        return self._context.reads.state.config.spelling(kind, name)

    def _cas(self, request: web.Request) -> int | None:
        """Return the index in `?cas`; None without a condition."""
        params = query_of(request)
        text = params.get("cas", "")
        return parse_uint(text, f"Invalid cas value: {text[:64]!r}") if text else None
