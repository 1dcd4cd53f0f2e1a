"""Redaction of secrets in logs. Pure."""

import re
import traceback

from raftreg.config.url_secrets import HIDDEN, is_secret, without_credentials
from raftreg.errors import RaftregError

__all__ = ["HIDDEN", "is_secret", "traceback_text", "without_credentials", "without_secrets"]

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
#: The query of a whole URL belongs to another program, whose names of secrets are unknown.
_QUERY = re.compile(r"(://[^\s?'\"\\]*\?)[^\s'\"\\]*[^\s'\"\\:,.)]")
#: The texts of these errors name only code, or are written for a log.
_WITH_TEXT = (RaftregError, AttributeError, ImportError, NameError, RecursionError, TypeError)
_CAUSES_MAX = 8


def without_secrets(text: str) -> str:
    """Remove tokens of requests, and passwords and queries of URLs, from a text."""
    text = _QUERY.sub(rf"\1{HIDDEN}", _IN_URL.sub(f"{HIDDEN}@", text))
    return _IN_TEXT.sub(rf"\1{HIDDEN}", text)


def traceback_text(error: BaseException | None, causes_max: int = _CAUSES_MAX) -> str:
    """Format an error with its causes as Python does, but without texts that may quote data."""
    if error is None or not causes_max:
        return ""
    if isinstance(error, OSError):
        text = error.strerror or ""
    else:
        text = str(error) if isinstance(error, _WITH_TEXT) else ""
    cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    causes = error.exceptions[:causes_max] if isinstance(error, BaseExceptionGroup) else (cause,)
    before = [traceback_text(each, causes_max - 1) for each in causes]
    frames = "".join(traceback.format_tb(error.__traceback__))
    own = f"Traceback (most recent call last):\n{frames}{type(error).__name__}{text and ': '}{text}"
    return "\n\nThat caused:\n\n".join(filter(None, (*before, own)))
