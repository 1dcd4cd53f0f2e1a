"""Redaction of secrets in logs. Pure."""

from __future__ import annotations

import re
from functools import lru_cache
from urllib.parse import unquote_plus

_NAME = re.compile(r"(?:^|_|-)(?:token|secret|secret_id|password|authorization|encrypt_key)$", re.I)
#: `?token=…` in a URL, the header fields for tokens, and routes from before Consul 1.4, which
#: have the token in the path.
_IN_TEXT = re.compile(
    r"(?i)((?:[?&;]|\\u0026)token=|x-consul-token['\"]?\s*[:=,]\s*(?:b?['\"])?"
    r"|authorization['\"]?\s*[:=,]\s*(?:b?['\"])?(?:bearer|basic)?\s*|\bbearer\s+"
    r"|/v1/acl/(?:info|clone|destroy)/)"
    r"[^\s&;,'\"\\<>]+"
)
#: Further names of secrets in the queries of applications, such as `X-Amz-Signature`.
_PARAMETER = re.compile(
    r"(?:^|[_.\[-])(?:(?:api)?-?key|token|secret|pass(?:word|wd)?|pwd|auth|jwt|sig(?:nature)?"
    r"|credentials?|code)\]?$",
    re.I,
)
HIDDEN = "<redacted>"


def is_secret(name: str) -> bool:
    """Return whether a field with this name has a secret value."""
    return _NAME.search(name) is not None


def without_secrets(text: str) -> str:
    """Remove tokens of requests from a text."""
    return _IN_TEXT.sub(rf"\1{HIDDEN}", text)


def without_credentials(target: str) -> str:
    """Remove the values of parameters that may be secrets from the path and query of a request."""
    path, mark, query = target.partition("?")
    if not mark:
        return target
    return path + mark + "&".join(_shown(each) for each in query.split("&"))


def _shown(parameter: str) -> str:
    name, mark, _ = parameter.partition("=")
    return f"{name}={HIDDEN}" if mark and _may_be_secret(name) else parameter


@lru_cache(maxsize=1024)
def _may_be_secret(name: str) -> bool:
    """Return whether a parameter may be a secret, by its name as sent."""
    plain = unquote_plus(name)
    return is_secret(plain) or _PARAMETER.search(plain) is not None
