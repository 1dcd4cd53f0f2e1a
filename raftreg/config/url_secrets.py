"""Removal of credentials from URLs, for logs and for the catalog. Pure."""

import re
from urllib.parse import unquote_plus

from raftreg.caches import KIB, memo

_NAME = re.compile(r"(?:^|_|-)(?:token|secret|secret_id|password|authorization|encrypt_key)$", re.I)
#: Further names of secrets in the queries of applications, such as `X-Amz-Signature`.
_PARAMETER = re.compile(
    r"(?:^|[_.\[-])(?:(?:api)?-?key|token|secret|pass(?:word|wd)?|pwd|auth|jwt|sig(?:nature)?"
    r"|credentials?|code)\]?$",
    re.I,
)
#: User and password (RFC 3986, 3.2.1), also without a scheme. The second form has a password with
#: an unescaped `/`, `?` or `#`: no port follows its colon.
_USER = re.compile(r"\A((?:[^:/?#]*:)?//)?(?:[^/?#]*|[^:/?#\[]*:(?!\d*[/?#]).*)@", re.S)
HIDDEN = "<redacted>"


def is_secret(name: str) -> bool:
    """Return whether a field with this name has a secret value."""
    return _NAME.search(name) is not None


def shown_url(url: str) -> str:
    """Remove user, password and parameters that may be secrets from a URL, which may be invalid."""
    return without_credentials(_USER.sub(rf"\1{HIDDEN}@", url) if "@" in url else url)


def without_credentials(target: str) -> str:
    """Remove the values of parameters that may be secrets from the path and query of a request."""
    path, mark, query = target.partition("?")
    if not mark:
        return target
    return path + mark + "&".join(_shown(each) for each in query.split("&"))


def _shown(parameter: str) -> str:
    name, mark, _ = parameter.partition("=")
    return f"{name}={HIDDEN}" if mark and _may_be_secret(name) else parameter


@memo("parameter_names", 64 * KIB)
def _may_be_secret(name: str) -> bool:
    """Return whether a parameter may be a secret, by its name as sent."""
    plain = unquote_plus(name)
    return is_secret(plain) or _PARAMETER.search(plain) is not None
