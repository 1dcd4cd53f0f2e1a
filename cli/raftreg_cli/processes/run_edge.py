"""The process of `raftreg edge run`."""

from random import SystemRandom

import structlog

from raftreg.config.descriptors import raise_descriptor_limit
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.agent_token import check_token
from raftreg.dataplane.edge.app import Edge
from raftreg.dataplane.edge.settings import EdgeSettings
from raftreg.runtime.clock import SystemClock
from raftreg.schema.fields import name_of
from raftreg_agent.process.notify import READY, sd_notify
from raftreg_cli.processes import logs, process
from raftreg_cli.processes.run_proxy import proxy_signals

_log = structlog.get_logger(__name__)


def run_edge(settings: EdgeSettings) -> None:
    """Run an edge until SIGTERM or SIGINT."""
    name_of(settings.name, "--name")
    settings.trusted()
    logs.configure(settings.log_format, settings.log_level)
    stop_s = settings.notice_s + settings.drain_s + process.AFTER_DRAIN_S
    process.run(_run(settings), stays=True, stop_s=stop_s)


async def _run(settings: EdgeSettings) -> None:
    raise_descriptor_limit()
    await check_token(AgentClient.of(settings.of_proxy().target()), settings.name)
    edge = Edge(settings, SystemClock(), SystemRandom())

    def opened() -> None:
        sd_notify(READY)
        _log.info("edge_started", name=settings.name, admin=edge.admin)

    with proxy_signals(edge):
        await edge.run(opened)
