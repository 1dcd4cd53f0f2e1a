"""Warning for processes whose HTTP API everybody can use."""

from __future__ import annotations

import structlog

from raftreg.config import is_loopback
from raftreg.config.processes import ProcessSettings

_log = structlog.get_logger(__name__)


def is_open_to_everyone(settings: ProcessSettings, *, checks_permissions: bool) -> bool:
    """Return whether other hosts can use the HTTP API without a token or certificate.

    Args:
        settings: Settings of the process.
        checks_permissions: Access control is on.
    """
    needs_certificate = settings.http_port == -1 and settings.tls.verify_client
    return not (
        checks_permissions
        or needs_certificate
        or is_loopback(settings.client)
        or settings.http_port == settings.https_port == -1
    )


def warn_if_open(settings: ProcessSettings, *, checks_permissions: bool) -> None:
    """Log a warning if everybody can use the HTTP API, unless the settings accept that."""
    if settings.acl.open or not is_open_to_everyone(
        settings, checks_permissions=checks_permissions
    ):
        return
    _log.warning(
        "api_is_open_to_everyone",
        address=settings.public_http,
        consequence="every host that can connect may read and change everything",
        remedy="set enabled = true in the table [acl] of the servers, or open = true in that of "
        "this process to accept it",
    )
