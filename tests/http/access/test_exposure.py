"""The warning about an HTTP API that everybody can use."""

from __future__ import annotations

from typing import Any

import pytest
from structlog.testing import capture_logs

from raftreg.config import AgentSettings
from raftreg.config.acl import AccessSettings
from raftreg.config.tls import TlsSettings
from raftreg.http.access.exposure import warn_if_open


@pytest.mark.parametrize(
    ("fields", "checks_permissions", "warns"),
    [
        ({}, False, False),
        ({"client": "10.0.0.5"}, False, True),
        ({"client": "0.0.0.0"}, False, True),
        ({"client": "10.0.0.5"}, True, False),
        ({"client": "10.0.0.5", "acl": AccessSettings(open=True)}, False, False),
        ({"client": "10.0.0.5", "http_port": -1, "https_port": 8501}, False, True),
        (
            {
                "client": "10.0.0.5",
                "http_port": -1,
                "https_port": 8501,
                "tls": TlsSettings(verify_client=True),
            },
            False,
            False,
        ),
        ({"client": "10.0.0.5", "http_port": -1}, False, False),
    ],
)
def test_only_an_open_api_is_reported(
    fields: dict[str, Any], checks_permissions: bool, warns: bool
) -> None:
    """It is not when a token or certificate is needed, or when the settings accept it."""
    with capture_logs() as logs:
        warn_if_open(AgentSettings(**fields), checks_permissions=checks_permissions)
    assert [log["event"] for log in logs] == ["api_is_open_to_everyone"] * warns
