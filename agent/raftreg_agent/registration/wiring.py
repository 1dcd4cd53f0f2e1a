"""Sets up the registrations of this host."""

from raftreg.config.node_name import is_whole_host_name
from raftreg_agent.access.tokens import ProcessTokens
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.parts import Context, Parts
from raftreg_agent.registration.host import DataDir, Host
from raftreg_agent.registration.store import Store


def open_data_dir(context: Context) -> DataDir:
    """Create and read the data directory. Raises `ConfigurationError` if it can't be used."""
    store = Store(context.data_dir)
    if context.settings.replace_consul and is_whole_host_name(context.settings.node):
        store.keep_whole_name()
    return store, store.open()


def setup(
    context: Context, parts: Parts, uplink: Uplink, data_dir: DataDir, tokens: ProcessTokens
) -> Host:
    """Keep the registry and the disk in sync with the services and checks of this host."""
    host = Host(context, parts, uplink, data_dir, tokens)
    parts.loop("registrations", host.registrar.run)
    parts.loop("stored statuses", host.persistence.run)
    parts.loop("clean-up", host.keep_clean)
    parts.problems(host.persistence.problems, host.registrations.problems, host.programs.problems)
    parts.on_reload(("node_meta", "forget_after_s"), host.use_meta)
    parts.on_stop(host.programs.stop)
    return host
