"""`/v1/agent/mesh/*`: configuration, list, reports and metrics of this host's proxies."""

from contextlib import suppress
from datetime import UTC, datetime
from operator import itemgetter
from typing import Final, TypedDict

import msgspec
from aiohttp import web
from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4

from raftreg.core.access.rights import EVERYTHING, Level, Resource, Rights
from raftreg.core.changes import fold
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.http.access.authorizer import Authorizer
from raftreg.http.access.permissions import BY_HANDLER, OWN_NODE, Need, authorization_of
from raftreg.http.connection_kind import connection_kind
from raftreg.http.middleware import UNTIMED
from raftreg.http.operation import PLAIN, Param, route
from raftreg.http.params import read_options
from raftreg.http.request_body import read_body
from raftreg.http.request_options import query_of
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig, read_request
from raftreg.mesh.reach.endpoints import CoverageJson
from raftreg.mesh.stats.own_rows import own_rows
from raftreg.mesh.stats.report import (
    PROXY_REPORT_BYTES_MAX,
    REPORT_PATH,
    MeshPlans,
    MeshReport,
    checked,
    decode_unchecked,
)
from raftreg.mesh.types import UPSTREAMS_MAX
from raftreg.runtime import slices
from raftreg.schema.fields import Duration, name_of
from raftreg_agent.access.permissions import READ_AGENT
from raftreg_agent.api.common import json_response
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.mesh.proxy_caller import ProxyCaller
from raftreg_agent.mesh.proxy_metrics import ProxyMetrics
from raftreg_agent.mesh.reports import ReportForwarder
from raftreg_agent.mesh.roster import TEXT_CHARS_MAX, KnownProxy

_TEXT: Final = {"Content-Type": CONTENT_TYPE_PLAIN_0_0_4}


class ProxyJson(TypedDict):
    """A proxy or program that gets its configuration from this agent.

    `Revision` is the configuration that it uses, `Offered` the last one that it was sent, `Refused`
    one that it could not use, with the reason in `Error`.
    """

    Service: str
    ProxyID: str
    Instance: str
    Admin: str
    Revision: str
    Offered: str
    Refused: str
    Error: str
    LastSeen: str


class HostAddressJson(TypedDict):
    """Name and address of a host in the registry."""

    Node: str
    Address: str


class MeshRoutes:
    """Handlers for proxies.

    Args:
        configs: Compiles configurations.
        reports: Collects reports of calls.
        metrics: Reads the proxies' metrics.
    """

    def __init__(
        self, configs: ProxyConfigService, reports: ReportForwarder, metrics: ProxyMetrics
    ) -> None:
        self._configs = configs
        self._reports = reports
        self._metrics = metrics

    @route(
        "POST /v1/agent/mesh/config",
        needs=BY_HANDLER,
        query=[Param("wait", "maximum time to wait for a change", Duration)],
        body=ConfigRequest,
        answer=ProxyConfig,
        also={404: "the sidecar is not registered at this agent"},
    )
    async def config(self, request: web.Request) -> web.Response:
        """Returns the configuration of a proxy.

        Responds at once if the configuration is neither `Revision` nor `Refused`, else when it
        changes, or with the same one after the wait. A proxy that can't use a configuration reports
        it with `Refused` and `Error`, and keeps the former one.
        """
        wait_s = read_options(query_of(request)).wait_s if "wait" in query_of(request) else 0.0
        if wait_s:
            request[UNTIMED] = True
        asked = config_request(await read_body(request))
        caller = ProxyCaller(request, asked.service)
        found = await self._configs.compiled(asked, wait_s, caller)
        return web.Response(body=found.json(), content_type="application/json")

    @route("GET /v1/agent/mesh/proxies", needs=READ_AGENT, answer=list[ProxyJson])
    async def proxies(self, request: web.Request) -> web.Response:
        """Lists the proxies that get their configuration from this agent."""
        rows = [self._shown(each) for each in self._configs.proxies()]
        access = authorization_of(request)
        return json_response(request, access.only(Resource.SERVICE, rows, itemgetter("Service")))

    @route("GET /v1/agent/mesh/sidecars", needs=READ_AGENT, answer=list[CoverageJson])
    async def sidecars(self, request: web.Request) -> web.Response:
        """Shows how many instances of each service accept TLS."""
        return json_response(request, await self._configs.coverage(authorization_of(request)))

    @route(f"POST {REPORT_PATH}", needs=BY_HANDLER, body=MeshReport, answer=MeshPlans)
    async def report(self, request: web.Request) -> web.Response:
        """Accepts a proxy's report of its calls; returns retry plans from the registry.

        Proxies send one every two seconds; the agent sends the sums to a server. While access
        control is enforced, rows about the calls of other services are ignored.
        """
        data, access = await read_body(request), authorization_of(request)
        if len(data) > PROXY_REPORT_BYTES_MAX:
            raise TooLarge(f"report: more than {PROXY_REPORT_BYTES_MAX} bytes")
        found = decode_unchecked(data)
        access.require(Resource.SERVICE, found.service, Level.WRITE)
        found = checked(found)
        if access.rights is not EVERYTHING:
            found = await self._own_part(found, access.rights)
        plans = self._reports.take(found)
        return web.Response(body=plans.encode(), content_type="application/json")

    async def _own_part(self, report: MeshReport, rights: Rights) -> MeshReport:
        """Return a report without rows of other callers, and without hidden services' plans."""
        registry, own = self._configs.registry, fold(report.service)
        steps = own_rows(
            report, lambda name: fold(name) == own, registry.catalog(), registry.entries()
        )
        wanted = (n for n in report.wanted if rights.allows(Resource.SERVICE, n, Level.READ))
        # The rows of breakers have no caller yet: `ReportForwarder.take` sets it.
        return msgspec.structs.replace(
            await slices.finish(steps), wanted=tuple(wanted), breakers=report.breakers
        )

    @route("GET /v1/agent/mesh/metrics", needs=READ_AGENT, answer=PLAIN)
    async def metrics(self, request: web.Request) -> web.Response:
        """Returns the metrics of all proxies of this host, in Prometheus's text format.

        Each sample has a label `proxy`. `raftreg_mesh_proxy_up` is 0 if a proxy has none.
        """
        del request
        return web.Response(body=(await self._metrics.page()).encode(), headers=_TEXT)

    @route(
        "GET /v1/agent/mesh/host",
        needs=Need(Resource.NODE, Level.READ, OWN_NODE),
        answer=HostAddressJson,
    )
    async def host(self, request: web.Request) -> web.Response:
        """Returns the name and address of this host in the registry.

        A sidecar listens on this address unless its settings name another one.
        """
        node = self._configs.node
        return json_response(request, HostAddressJson(Node=node.name, Address=node.address))

    def _shown(self, proxy: KnownProxy) -> ProxyJson:
        asked = proxy.request
        return ProxyJson(
            Service=asked.service,
            ProxyID=asked.proxy_id,
            Instance=asked.instance,
            Admin=asked.admin,
            Revision=asked.revision,
            Offered=proxy.offered,
            Refused=asked.refused,
            Error=asked.error,
            LastSeen=datetime.fromtimestamp(self._configs.wall(proxy.heard_s), UTC).isoformat(
                timespec="seconds"
            ),
        )


def watch_refused_reports(authorizer: Authorizer, local: LocalAgent) -> None:
    """Note the proxies whose token is refused, as they can't report that themselves.

    Such a request proves no identity. So it only counts if it comes from this host, and from a
    process that was accepted before or for a service that is registered here.
    """

    async def refused(request: web.Request) -> None:
        is_small = 0 < (request.content_length or 0) <= PROXY_REPORT_BYTES_MAX
        if is_small and connection_kind(request.transport).is_local:
            with suppress(InvalidRequest):
                report = decode_unchecked(await request.read())
                here = (each.row.name for each in local.state.services.values())
                if local.reports.knows(report) or report.service in here:
                    local.reports.problems.token_refused(report.service, local.now())

    authorizer.on_refusal[REPORT_PATH] = refused


def config_request(body: bytes) -> ConfigRequest:
    """Decode the request of a proxy.

    Raises:
        InvalidRequest: It is malformed, or exceeds a limit.
    """
    try:
        found = read_request.decode(body)
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"Request decode failed: {error}") from error
    if not found.service:
        raise InvalidRequest("Service is required: the service that makes the calls")
    name_of(found.service, "Service")
    if len(found.upstreams) > UPSTREAMS_MAX:
        raise InvalidRequest(f"Upstreams: at most {UPSTREAMS_MAX}, not {len(found.upstreams)}")
    if len(found.instance) > TEXT_CHARS_MAX:
        raise InvalidRequest(f"Instance is longer than {TEXT_CHARS_MAX} characters")
    return found
