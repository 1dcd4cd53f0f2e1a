"""What servers and agents do about callers from other hosts that have no token."""

from collections.abc import Iterator
from typing import Final

from aiohttp import web

from raftreg.config.exposure import OR_ACCEPT, exposed_api
from raftreg.config.processes import ProcessSettings
from raftreg.core.access.records import AclSettings, Mode
from raftreg.http.access.permissions import PermissionDenied
from raftreg.http.connection_kind import is_from_this_host
from raftreg.problems import Problem

BOOTSTRAP_PATH: Final = "/v1/acl/bootstrap"


def require_this_host(request: web.Request) -> None:
    """Raise `PermissionDenied` for a bootstrap from another host."""
    if not is_from_this_host(request.transport):
        raise PermissionDenied(
            "Permission denied: whoever bootstraps gets all rights, so run this on a server"
        )


def open_api(settings: ProcessSettings, access: AclSettings) -> Iterator[Problem]:
    """Yield a problem if other hosts need no token at a process without `acl.open`."""
    api = exposed_api(settings)
    if api and (access.mode is Mode.AUDIT or access.allow_by_default):
        is_audit = access.mode is Mode.AUDIT
        cause = "access control is in audit mode" if is_audit else "the default policy is `allow`"
        step = "Run `raftreg acl enforce`" if is_audit else 'Set acl.default_policy = "deny"'
        fact = f"Whoever reaches {api} can read and change everything: {cause}."
        yield Problem("api_open", fact, f"{step}; {OR_ACCEPT}.")
