"""Compares the protections in a server's settings with those that its cluster has. Pure."""

from raftreg.config import ServerSettings
from raftreg.core import levels
from raftreg.core.config.intentions import exact
from raftreg.core.state import State
from raftreg.errors import ConfigurationError
from raftreg.http.access.exposure import open_api
from raftreg.model import SERVER_SERVICE


def require_no_surprise(settings: ServerSettings, state: State) -> None:
    """Refuse stored data that allow what the settings forbid, unless an operator has chosen that.

    Either the cluster would stay open, or its next leader would lock out programs that work. Below
    `CLOSED_BY_DEFAULT`, some settings had no effect, and audit mode was the default.

    Raises:
        ConfigurationError: The text names both ways, which work while the other servers run.
    """
    acl, access = settings.acl, state.acl.settings
    if acl.starts_closed and acl.enforce is None and not state.acl.is_on and _is_in_use(state):
        raise ConfigurationError(
            "programs use this cluster without tokens, and acl.enabled would refuse them all.\n"
            "Begin with audit mode: acl.enforce = false, and on the network acl.open = true; or "
            "write acl.enforce = true"
        )
    if state.level >= levels.CLOSED_BY_DEFAULT:
        return
    if acl.enabled and acl.default_policy == "deny" and access.allow_by_default:
        raise ConfigurationError(
            'this cluster allows by default, and acl.default_policy = "deny" would change that.\n'
            'Write "allow" until all servers are upgraded'
        )
    if not acl.enforce and (problem := next(open_api(settings, access), None)):
        raise ConfigurationError(f"{problem.fact}\n{problem.remedy}")
    denies = settings.default_intention_policy == "deny"
    if denies and state.connect.roots and not exact(state.config, "*", "*"):
        raise ConfigurationError(
            "the settings deny calls by default, but the mesh of this cluster allows them.\n"
            "Run `raftreg intention create --deny '*' '*'`, or set "
            'default_intention_policy = "allow"'
        )


def _is_in_use(state: State) -> bool:
    services = state.catalog.all_services()
    return bool(state.kv.rows) or any(row.name != SERVER_SERVICE for row in services)
