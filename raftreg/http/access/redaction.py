"""Redaction of secrets in logs. Pure."""

from __future__ import annotations

import re

from raftreg.config.url_secrets import HIDDEN, is_secret, without_credentials

__all__ = ["HIDDEN", "is_secret", "without_credentials", "without_secrets"]

#: `?token=…` in a URL, the header fields for tokens, and routes from before Consul 1.4, which
#: have the token in the path.
_IN_TEXT = re.compile(
    r"(?i)((?:[?&;]|\\u0026)token=|x-consul-token['\"]?\s*[:=,]\s*(?:b?['\"])?"
    r"|authorization['\"]?\s*[:=,]\s*(?:b?['\"])?(?:bearer|basic)?\s*|\bbearer\s+"
    r"|/v1/acl/(?:info|clone|destroy)/)"
    r"[^\s&;,'\"\\<>]+"
)
#: User and password of a URL, which the errors of libraries quote.
_IN_URL = re.compile(r"(?<=://)[^\s/?#]+@")


def without_secrets(text: str) -> str:
    """Remove tokens of requests and passwords of URLs from a text."""
    return _IN_TEXT.sub(rf"\1{HIDDEN}", _IN_URL.sub(f"{HIDDEN}@", text))
