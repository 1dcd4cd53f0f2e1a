"""Sets up the fast path and the admission of requests in `raftreg agent`."""

from dataclasses import dataclass

from raftreg.http.fastpath.router import FastRouter
from raftreg.http.metrics.meter import HttpMeter
from raftreg.remote.forwarding.forwarder import Forwarder
from raftreg.runtime.background import run_logged
from raftreg_agent.access.wiring import Access
from raftreg_agent.catalog.discovery import ViewSource
from raftreg_agent.cluster.connections import Connections
from raftreg_agent.fastpath.admission import AgentAdmission
from raftreg_agent.fastpath.router import agent_router
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts, Context


@dataclass(frozen=True)
class FastPath:
    """The parts that handle a request before the HTTP framework."""

    router: FastRouter
    admission: AgentAdmission
    meter: HttpMeter


def setup(
    context: Context,
    parts: AppParts,
    connections: Connections,
    local: LocalAgent,
    access: Access,
    forwarder: Forwarder,
    source: ViewSource,
    meter: HttpMeter,
) -> FastPath:
    """Let the programs of this host take turns, and answer their frequent requests from bytes."""
    admission = AgentAdmission(context.clock.monotonic, meter, connections.requests.count_requests)
    router = agent_router(
        local,
        connections.view,
        source,
        forwarder,
        meter,
        lambda work: parts.tasks.create_task(run_logged("fast path", admission.run_paced(work))),
        access.authorizer,
    )

    def rights_changed() -> None:
        if access.authorizer.lacks_tables():
            router.forget_routes()

    access.on_change(rights_changed)
    local.watch.looks.append(admission.look)
    return FastPath(router, admission, meter)
