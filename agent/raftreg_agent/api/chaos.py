"""`/v1/agent/chaos/orders`: faults that a sidecar or a parent process must carry out."""

from ipaddress import ip_address
from typing import Final

import msgspec
from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.config.entries.chaos import FaultKind
from raftreg.errors import Forbidden, InvalidRequest, NotFound
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import BY_HANDLER, authorization_of
from raftreg.http.middleware import UNTIMED
from raftreg.http.operation import Param, route
from raftreg.http.params import parse_uint, read_options
from raftreg.http.request_options import query_of
from raftreg.mesh.chaos.orders import Order
from raftreg.mesh.histogram import COUNT_MAX
from raftreg.schema.fields import Duration
from raftreg_agent.api.common import json_response
from raftreg_agent.local import LocalAgent

WAIT_S_MAX: Final = 60.0
ID_CHARS_MAX: Final = 1024


class ChaosRoutes:
    """Handler for sidecars and `raftreg run`.

    Args:
        local: The agent.
    """

    def __init__(self, local: LocalAgent) -> None:
        self._local = local

    @route(
        "GET /v1/agent/chaos/orders",
        needs=BY_HANDLER,
        query=[
            Param("instance", "id of the instance", required=True),
            Param("able", "kinds of faults, separated by commas"),
            Param("known", "experiments that the caller knows, separated by commas"),
            Param("killed", "the kill order that the caller is carrying out"),
            Param("hits", "`EXPERIMENT:NUMBER` of the calls that its fault has hit so far"),
            Param("wait", "maximum time to wait", Duration),
        ],
        answer=list[Order],
        also={404: "this host does not allow chaos experiments"},
    )
    async def orders(self, request: web.Request) -> web.Response:
        """Returns the faults that chaos experiments currently order for an instance.

        Only for programs of this host. Responds when the experiments differ from `known`, or after
        the wait. While the request is open, the leader knows that its sender can carry out the
        kinds of faults in `able`. An order is valid for the time in `ForMs` from the moment when
        the request was sent.
        """
        own = request.transport and request.transport.get_extra_info("sockname")
        if request.remote and not is_local(request.remote, own):
            raise Forbidden("only programs of this host get orders")
        query = query_of(request)
        instance = query.get("instance", "")
        if not 0 < len(instance) <= ID_CHARS_MAX:
            raise InvalidRequest(f"instance: 1 to {ID_CHARS_MAX} characters are required")
        service = self._local.state.services.get(instance)
        name, told = "" if service is None else service.row.name, (Resource.SERVICE, instance)
        authorization_of(request).require(Resource.SERVICE, name, Level.WRITE, told)
        if not self._local.settings.chaos.enabled:
            raise NotFound("this host has not agreed: set enabled = true in [chaos]")
        kinds = {each.value for each in FaultKind}
        able = tuple(each for each in _words(query.get("able", "")) if each in kinds)
        if killed := query.get("killed"):
            self._local.chaos.note_kill(killed)
        if hits := query.get("hits"):
            number, _, count = hits.rpartition(":")
            calls = min(parse_uint(count, "hits: must be EXPERIMENT:NUMBER"), COUNT_MAX)
            self._local.chaos.note_hits(instance, number[:ID_CHARS_MAX], calls)
        wait_s = read_options(query).wait_s if "wait" in query else 0.0
        request[UNTIMED] = True
        found = await self._local.chaos.wait(
            instance, able, _words(query.get("known", "")), min(wait_s, WAIT_S_MAX)
        )
        WaitingCaller(request).check().require(Resource.SERVICE, name, Level.WRITE, told)
        return json_response(request, msgspec.to_builtins(found))


def is_local(remote: str, own: object) -> bool:
    """Return whether a client runs on this host.

    Args:
        remote: IP address of the client.
        own: Address and port that the client has connected to; None if unknown. Only a program of
            this host can have the same address.
    """
    return ip_address(remote).is_loopback or (isinstance(own, tuple) and own[0] == remote)


def _words(text: str) -> list[str]:
    return [each for each in text.split(",")[:100] if each]
