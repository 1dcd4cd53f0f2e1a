"""Sets up the configuration of proxies in `raftreg agent`."""

from raftreg.remote.view.catalog_view import CatalogView
from raftreg_agent.access.wiring import Access
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService, Registry
from raftreg_agent.mesh.routes import watch_refused_reports


def setup(view: CatalogView, local: LocalAgent, access: Access) -> ProxyConfigService:
    """Compile the configurations of this host's proxies from the view."""
    watch_refused_reports(access.authorizer, local)
    registry = Registry(
        catalog=lambda: view.catalog,
        entries=lambda: view.config,
        hub=view.hub,
        ready=view.ready.wait,
    )
    return ProxyConfigService(local, registry)
