"""Compares the protections in a server's settings with those that its cluster has. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from raftreg.config import ServerSettings
from raftreg.config.exposure import OR_ACCEPT, exposed_api
from raftreg.core import levels
from raftreg.core.access.records import AclSettings, Mode
from raftreg.core.config.intentions import exact
from raftreg.core.state import State
from raftreg.errors import ConfigurationError
from raftreg.problems import Problem


def open_api(settings: ServerSettings, access: AclSettings) -> Iterator[Problem]:
    """Yield a problem if other hosts need no token at this server, which has no `acl.open`."""
    api = exposed_api(settings)
    if api and (access.mode is Mode.AUDIT or access.allow_by_default):
        is_audit = access.mode is Mode.AUDIT
        cause = "access control is in audit mode" if is_audit else "the default policy is `allow`"
        step = "Run `raftreg acl enforce`" if is_audit else 'Set acl.default_policy = "deny"'
        fact = f"Whoever reaches {api} can read and change everything: {cause}."
        yield Problem("api_open", fact, f"{step}; {OR_ACCEPT}.")


def require_no_surprise(settings: ServerSettings, state: State) -> None:
    """Refuse stored data that allow what the settings forbid, unless an operator has chosen that.

    Below `CLOSED_BY_DEFAULT` these settings had no effect. The cluster would stay open, or its next
    leader would lock out programs that work.

    Raises:
        ConfigurationError: The text names both ways, which work while the other servers run.
    """
    if state.level >= levels.CLOSED_BY_DEFAULT:
        return
    acl, access = settings.acl, state.acl.settings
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
