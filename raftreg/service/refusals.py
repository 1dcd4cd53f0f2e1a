"""Finds settings by which a framework refuses calls to `http://NAME/`.

The health check skips all middleware, so it can't find them. A trial request could, but it would
run the application's code, and its reports of errors.
"""

import sys
from collections.abc import Iterable, Iterator
from typing import Any


def remedies(app: Any, name: str) -> Iterator[str]:
    """Yield a remedy for each such setting of Django, Flask and Starlette."""
    is_other = hasattr(app, "route") or hasattr(app, "router")  # Django's may be in any wrapper
    if "django.core.handlers.base" in sys.modules and not is_other:
        yield from _of_django(sys.modules["django.conf"].settings, name)
    config = getattr(app, "config", None)
    if isinstance(config, dict) and not _allows(config.get("TRUSTED_HOSTS") or "*", name):
        yield f'add "{name}" to TRUSTED_HOSTS'
    for each in getattr(app, "user_middleware", ()):
        kind, options = getattr(each.cls, "__name__", ""), getattr(each, "kwargs", {})
        if kind == "HTTPSRedirectMiddleware":
            yield f"remove {kind}, and let the public proxy redirect"
        if kind == "TrustedHostMiddleware" and not _allows(
            options.get("allowed_hosts") or "*", name
        ):
            yield f'add "{name}" to allowed_hosts of {kind}'


def _of_django(settings: Any, name: str) -> Iterator[str]:
    if not settings.configured:
        return
    if not _allows(settings.ALLOWED_HOSTS, name):
        yield f'add "{name}" to ALLOWED_HOSTS'
    if "_" in name:
        yield 'choose a name without "_", which Django accepts in no host name'
    if settings.SECURE_SSL_REDIRECT and not settings.SECURE_REDIRECT_EXEMPT:
        yield "turn SECURE_SSL_REDIRECT off, or list the called paths in SECURE_REDIRECT_EXEMPT"


def _allows(patterns: Iterable[str], name: str) -> bool:
    return any(str(each).lower().lstrip(".") in {"*", name.lower()} for each in patterns)
