"""Sets up the metrics of `raftreg agent`."""

from raftreg.http.metrics.meter import HttpMeter
from raftreg.http.metrics.metrics_page import MetricsPage
from raftreg.remote.forwarding.forwarder import Forwarder
from raftreg.tls.reloading import CertificateCollector
from raftreg_agent.cluster.connections import Connections
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.mesh.proxy_metrics import ProxyMetrics
from raftreg_agent.metrics.collector import AgentCollector
from raftreg_agent.metrics.listener import MetricsListener
from raftreg_agent.parts import AppParts, Context


def setup(
    context: Context,
    parts: AppParts,
    connections: Connections,
    local: LocalAgent,
    forwarder: Forwarder,
    proxies: ProxyConfigService,
) -> tuple[HttpMeter, MetricsListener]:
    """Serve the collectors of all subjects.

    Returns:
        The meter of HTTP requests, and the listener of `metrics_port`.
    """
    settings, view = context.settings, connections.view
    meter = HttpMeter(context.clock.monotonic)
    page = MetricsPage(parts.registry, context.clock, view.hub)
    parts.routes(page)
    parts.metrics(
        meter,
        CertificateCollector(settings),
        AgentCollector(local, view, forwarder, connections.links),
    )
    sidecars = ProxyMetrics(proxies.proxies, settings.address)
    return meter, MetricsListener(settings, local.catalog, page.text, sidecars.page)
