"""Source of the token that a sidecar or program sends to the local agent."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from raftreg.client.tokens import TOKEN_FILE_VARIABLES, TOKEN_VARIABLES
from raftreg.config.acl import token_in
from raftreg.dataplane.log import get_logger
from raftreg.errors import ConfigurationError

#: Returns the present token; "" for none.
TokenSource = Callable[[], str]
_log = get_logger(__name__)


def token_source(token: str, file: str, env: Mapping[str, str]) -> TokenSource:
    """Choose the source of the token: as given, or else from the environment.

    Args:
        token: The token; "" if it is not given.
        file: File that holds it; "" if it is not given. It is read for each request.
        env: Environment, with the variables that `RegistryClient` reads.

    Raises:
        ConfigurationError: The file can't be read.
    """
    if not token and not file:
        token = next(filter(None, map(env.get, TOKEN_VARIABLES)), "")
        file = next(filter(None, map(env.get, TOKEN_FILE_VARIABLES)), "")
    token = token.strip()  # a file of variables with CRLF leaves a carriage return
    if token or not file:
        return lambda: token
    return _TokenFile(Path(file))


def log_refused_token(service: str, agent: str, reason: str, *, has_configuration: bool) -> None:
    """Log that the agent refuses the token of a service, and how to give the sidecar another."""
    lasts = "the last configuration" if has_configuration else "no configuration"
    _log.error(
        "token_refused",
        reason=reason,
        agent=agent,
        consequence=f"{lasts} is in use until the agent accepts the token",
        remedy=f'use a token with service:write on "{service}" (--token-file, or '
        "RAFTREG_HTTP_TOKEN_FILE)",
    )


class _TokenFile:
    """Reads a token from its file each time; returns the last one while the file can't be read.

    Args:
        path: The file.

    Raises:
        ConfigurationError: The file can't be read.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._last = token_in(path)

    def __call__(self) -> str:
        with suppress(ConfigurationError):
            self._last = token_in(self._path)
        return self._last
