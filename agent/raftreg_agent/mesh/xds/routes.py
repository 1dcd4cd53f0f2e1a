"""`/v3/discovery:*`: Envoy's xDS protocol over HTTP and JSON.

Envoy sends the version that it has and receives newer resources. If there are none, the response
waits for a change. https://www.envoyproxy.io/docs/envoy/latest/api-docs/xds_protocol#rest-endpoints
"""

from typing import Any, Final

import msgspec
from aiohttp import web

from raftreg.config.addresses import is_loopback_ip
from raftreg.decoding import JsonDecoder
from raftreg.errors import ConfigurationError, Forbidden, InvalidRequest
from raftreg.http.access.authorizer import Token, admit_by, token_of
from raftreg.http.request_body import read_body
from raftreg.mesh.local_upstreams import LocalUpstream, parse_upstream
from raftreg.mesh.proxy_config import ConfigRequest, Wanted
from raftreg.problems.work import note
from raftreg.schema.fields import name_of
from raftreg_agent.api.common import Handler
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.mesh.proxy_caller import ProxyCaller
from raftreg_agent.mesh.xds.resources.build import Kind
from raftreg_agent.mesh.xds.resources.messages import typed
from raftreg_agent.mesh.xds.session import EnvoyNode, EnvoySessions
from raftreg_agent.mesh.xds.update_order import DiscoveryRequest, DiscoveryResponse

#: Longest wait for newer resources.
WAIT_S: Final = 60.0
NAMES_MAX: Final = 1024
TEXT_CHARS_MAX: Final = 256

_KINDS: Final = {
    "clusters": Kind.CLUSTER,
    "endpoints": Kind.ENDPOINTS,
    "listeners": Kind.LISTENER,
    "routes": Kind.ROUTES,
    "secrets": Kind.SECRET,
}
_encode: Final = msgspec.json.Encoder().encode


class _Node(msgspec.Struct, frozen=True):
    """The Envoy that sends a request: `id` is the sidecar's id, `cluster` its service."""

    id: str = ""
    cluster: str = ""
    metadata: dict[str, Any] = {}


class _Discovery(msgspec.Struct, frozen=True):
    """The fields of `envoy.service.discovery.v3.DiscoveryRequest` that are used."""

    node: _Node = _Node()
    version_info: str = ""
    resource_names: tuple[str, ...] = ()


_read: Final[JsonDecoder[_Discovery]] = JsonDecoder(_Discovery)


def discovery_handler(configs: ProxyConfigService, local: LocalAgent) -> Handler:
    """Return the handler for all kinds of resources. It keeps the state of each Envoy."""
    sessions = EnvoySessions(configs, local)

    async def discover(request: web.Request) -> web.Response:
        """Return newer resources of one kind, or 304 after the wait."""
        kind = _KINDS[request.path.rpartition(":")[2]]
        node, wanted = _decode(kind, await read_body(request))
        if node.token and not token_of(request).secret:  # a header has the renewed token
            await admit_by(request, Token(node.token, "envoy"))
        caller = ProxyCaller(request, node.config_request.service)
        if kind is Kind.SECRET and not is_loopback_ip(request.remote or ""):
            cause = f"it asks from {request.remote}, but must run in this agent's network namespace"
            note(f"Sending certificates to the Envoy of {node.config_request.service}", cause)
            raise Forbidden("certificates are only sent to this host")
        found = await sessions.answer(node, wanted, WAIT_S, caller)
        if found is None:
            return web.Response(status=304)
        return web.Response(body=_encode(_body(kind, found)), content_type="application/json")

    return discover


def _decode(kind: Kind, body: bytes) -> tuple[EnvoyNode, DiscoveryRequest]:
    """Decode a request: the Envoy that sends it, and the resources that it wants.

    Raises:
        InvalidRequest: It is malformed, or exceeds a limit.
    """
    try:
        found = _read.decode(body)
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"Request decode failed: {error}") from error
    if not found.node.cluster:
        raise InvalidRequest("node.cluster is required: the service behind this Envoy")
    name_of(found.node.cluster, "node.cluster")
    if len(found.resource_names) > NAMES_MAX:
        raise InvalidRequest(f"resource_names: at most {NAMES_MAX}")
    upstreams = _upstreams(found.node)
    names = dict.fromkeys(each.name for each in upstreams)
    request = ConfigRequest(
        service=found.node.cluster,
        upstreams=tuple(Wanted(name=name) for name in names),
        proxy_id=found.node.id[:TEXT_CHARS_MAX],
        instance=_text(found.node, "instance"),
        admin=_text(found.node, "admin"),
        datacenters=True,
        source_peers=True,
    )
    token, log_path = _text(found.node, "token"), _text(found.node, "version_log")
    return EnvoyNode(request, upstreams, token, log_path), DiscoveryRequest(
        kind=kind, names=found.resource_names, version=found.version_info
    )


def _upstreams(node: _Node) -> tuple[LocalUpstream, ...]:
    """Return the upstreams that Envoy has in addition to those of its registration.

    Raises:
        InvalidRequest: There are too many, or one is malformed.
    """
    given = node.metadata.get("upstreams")
    texts = given if isinstance(given, list) else []
    if len(texts) > NAMES_MAX:
        raise InvalidRequest(f"node.metadata.upstreams: at most {NAMES_MAX}")
    try:
        return tuple(map(parse_upstream, texts))
    except (TypeError, ConfigurationError) as error:
        raise InvalidRequest('node.metadata.upstreams: texts like "api:9191"') from error


def _text(node: _Node, field: str) -> str:
    found = node.metadata.get(field)
    return found[:TEXT_CHARS_MAX] if isinstance(found, str) else ""


def _body(kind: Kind, response: DiscoveryResponse) -> dict[str, Any]:
    return {
        "version_info": response.version,
        "type_url": typed(kind.value)["@type"],
        "resources": [typed(kind.value, **each) for each in response.resources],
    }
