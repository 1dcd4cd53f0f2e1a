"""Warning for processes whose HTTP API everybody can use."""

from __future__ import annotations

import structlog

from raftreg.config import is_loopback
from raftreg.config.processes import ProcessSettings

_log = structlog.get_logger("raftreg.http.exposure")


def is_open_to_everyone(settings: ProcessSettings, *, checks_permissions: bool) -> bool:
    """Return whether other hosts can use the HTTP API without a token or certificate.

    Args:
        settings: Settings of the process.
        checks_permissions: Access control is on.
    """
    hosts = (*settings.http_hosts, *(() if settings.tls.verify_client else settings.https_hosts))
    return not checks_permissions and not all(map(is_loopback, hosts))


def warn_if_open(settings: ProcessSettings, *, checks_permissions: bool) -> None:
    """Log a warning if everybody can use the HTTP API, unless the settings accept that."""
    if settings.acl.open or not is_open_to_everyone(
        settings, checks_permissions=checks_permissions
    ):
        return
    _log.warning(
        "api_is_open_to_everyone",
        address=settings.public_http or " ".join((*settings.http_hosts, *settings.https_hosts)),
        consequence="every host that can connect may read and change everything",
        remedy="set enabled = true in the table [acl] of the servers, or open = true in that of "
        "this process to accept it",
    )
