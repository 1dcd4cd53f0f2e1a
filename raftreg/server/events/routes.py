"""/v1/event: https://developer.hashicorp.com/consul/api-docs/event."""

from base64 import b64encode
from typing import TypedDict
from urllib.parse import unquote

from aiohttp import web

from raftreg.core import reads as core_reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import EventFire
from raftreg.core.events import EVENT_PAYLOAD_BYTES_MAX, Event
from raftreg.errors import InvalidRequest
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import BY_HANDLER, Need, authorization_of
from raftreg.http.operation import BYTES, Param, route
from raftreg.http.params import ReadOptions
from raftreg.http.reads.discovery import source_topics
from raftreg.http.reply import AGENT_HEADER, Reply
from raftreg.http.request_body import read_body
from raftreg.http.request_options import options_of, query_of
from raftreg.runtime.slices import finish
from raftreg.runtime.steps import Steps
from raftreg.schema.json import dumps
from raftreg.server.events.filters import check_filters, concerns, list_index
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.writes import repeatable_id, write_head

EVENT_VERSION = 1


class EventJson(TypedDict):
    """A user event; `Payload` is base64, null when there is none."""

    ID: str
    Name: str
    Payload: str | None
    NodeFilter: str
    ServiceFilter: str
    TagFilter: str
    Version: int
    LTime: int


def event_json(event: Event) -> EventJson:
    """Return an event as JSON."""
    return {
        "ID": event.id,
        "Name": event.name,
        "Payload": b64encode(event.payload).decode("ascii") if event.payload else None,
        "NodeFilter": event.node_filter,
        "ServiceFilter": event.service_filter,
        "TagFilter": event.tag_filter,
        "Version": EVENT_VERSION,
        "LTime": event.ltime,
    }


class Events(Endpoints):
    """Endpoints of user events."""

    @route(
        "PUT /v1/event/fire/{name:(?s:.*)}",
        needs=Need(Resource.EVENT, Level.WRITE, "name"),
        about=f"The body is its payload, at most {EVENT_PAYLOAD_BYTES_MAX} bytes. It is written to "
        "the log like any other change; the newest 256 events are kept. `LTime` is 0 in this "
        "response, as in Consul, and set in the list.",
        query=[
            Param("node", "only for nodes whose name matches this regular expression (RE2)"),
            Param(
                "service",
                "only for nodes with a service whose name or id matches this regular expression",
            ),
            Param(
                "tag",
                "only if that service has a tag that matches this regular expression; "
                "needs `service`",
            ),
        ],
        body=BYTES,
        body_required=False,
        answer=EventJson,
        also={413: "the payload is too large"},
    )
    async def fire(self, request: web.Request) -> Reply:
        """Fires a user event."""
        options = options_of(request)
        params = query_of(request)
        name = request.match_info["name"]
        if not name:
            raise InvalidRequest("Missing name")
        event = Event(
            id=repeatable_id(request, name) or self._context.new_id(),
            name=name,
            payload=await read_body(request, EVENT_PAYLOAD_BYTES_MAX, "User event payload"),
            node_filter=params.get("node", ""),
            service_filter=params.get("service", ""),
            tag_filter=params.get("tag", ""),
        )
        check_filters(event)
        outcome = await self._context.writes.run(request, EventFire(event=event))
        return Reply(dumps(event_json(event), pretty=options.pretty), head=write_head(outcome))

    @route(
        "GET /v1/event/list",
        needs=BY_HANDLER,
        reads=True,
        query=[Param("name", "only events of this name")],
        answer=list[EventJson],
    )
    async def recent(self, request: web.Request) -> Reply:
        """Lists the user events for this node, the oldest first.

        `X-Consul-Index` is derived from the id of the last event in the list, so it is not
        monotonic. With `index` the request blocks until the list ends with another event.
        """
        reading = ReadRequest(self._context, request)
        name = query_of(request).get("name", "")
        host = unquote(request.headers.get(AGENT_HEADER, "")) or self._context.settings.node
        await reading.ready()
        events = await self._await_other(request, name, host, reading.options)
        return reading.reply(list_index(events), [event_json(event) for event in events])

    async def _await_other(
        self, request: web.Request, name: str, host: str, options: ReadOptions
    ) -> list[Event]:
        """Return the list of events. A blocking query waits until it ends with another event.

        That is until its index is not the client's, or the time limit is reached.
        """
        reads, caller = self._context.reads, WaitingCaller(request)
        topics = (*core_reads.topics_events(), *caller.topics, *source_topics(options))
        events = await self._shown(request, name, host)
        until_s = reads.now() + options.wait_s * (1 + reads.jitter() / 16)
        while options.index and list_index(events) == options.index:
            woken = await reads.hub.wait(topics, until_s - reads.now())
            caller.check()
            events = await self._shown(request, name, host)
            if not woken:
                break
        return events

    async def _shown(self, request: web.Request, name: str, host: str) -> list[Event]:
        """Return the events that the caller may read, and whose filters match a node.

        `name` is "" for all events. Events that are fired meanwhile are included, since a blocking
        query would not be woken for them.
        """
        services = self._context.machine.state.catalog.services_of(host)
        matches: dict[str, bool] = {}

        def match(events: list[Event]) -> Steps[None]:
            for event in events:
                matches[event.id] = yield from concerns(event, host, services)

        while True:
            fired = core_reads.events(self._context.machine.state)
            named = [event for event in fired if name in ("", event.name)]
            shown = authorization_of(request).only(Resource.EVENT, named, lambda row: row.name)
            if not (new := [event for event in shown if event.id not in matches]):
                return [event for event in shown if matches[event.id]]
            await finish(match(new))
