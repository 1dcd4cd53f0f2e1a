"""Tokens of this process, from the settings or from `PUT /v1/agent/token/KIND`.

A token set by the API is kept in `data_dir/tokens.json`. It takes precedence over the settings
until it is set to an empty text. Token files are read again when they change, and on SIGHUP.
"""

import asyncio
import enum
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec
import structlog

from raftreg.config.acl import AccessSettings, TokenName
from raftreg.core.access.principals import Principal
from raftreg.core.access.records import hash_secret
from raftreg.core.access.rights import Level, Resource, Rights, Rule
from raftreg.errors import ConfigurationError, InvalidRequest, Rejected
from raftreg.runtime.background import finish_in_thread
from raftreg.runtime.durable import exists, write_durably
from raftreg_agent.parts import Context, Parts

FILE_NAME: Final = "tokens.json"
POLL_S: Final = 5.0
#: What can be sent in a header field.
_SECRET: Final = re.compile(r"[!-~]{1,256}")

log = structlog.get_logger(__name__)


class TokenKind(enum.Enum):
    """Uses of a token, with Consul's names.

    `REPLICATION` has no effect: datacenters share no tokens.
    """

    DEFAULT = "default"  #: for requests without a token
    AGENT = "agent"  #: for requests of the agent itself
    DNS = "dns"
    FILES = "config_file_service_registration"  #: for services from definition files
    RECOVERY = "agent_recovery"  #: administers this agent, also if it knows no other token
    REPLICATION = "replication"

    #: Members are unique. The hash of `Enum` is a Python function, which each request would call.
    __hash__ = object.__hash__


#: Kinds in the API, also by their earlier names.
KINDS: Final[Mapping[str, TokenKind]] = {
    **{kind.value: kind for kind in TokenKind},
    "acl_token": TokenKind.DEFAULT,
    "acl_agent_token": TokenKind.AGENT,
    "agent_master": TokenKind.RECOVERY,
    "acl_agent_master_token": TokenKind.RECOVERY,
    "acl_replication_token": TokenKind.REPLICATION,
}
#: Tokens that the settings may have, with their names there.
SETTINGS: Final[Mapping[TokenKind, TokenName]] = {
    TokenKind.AGENT: "agent",
    TokenKind.DEFAULT: "default",
    TokenKind.DNS: "dns",
    TokenKind.FILES: "config_file_service_registration",
    TokenKind.RECOVERY: "agent_recovery",
}
_RELOADED: Final = tuple(
    setting
    for name in SETTINGS.values()
    for setting in (f"acl.{name}_token_file", f"acl.tokens.{name}")
)


def setup(context: Context, parts: Parts) -> ProcessTokens:
    """Load the tokens, and follow their files and settings."""
    tokens = ProcessTokens(context.settings.acl, context.data_dir, context.settings.node)
    tokens.load()
    parts.loop("token files", tokens.run)
    parts.on_reload(_RELOADED, lambda new: tokens.use(new.acl))
    return tokens


class ProcessTokens:
    """The tokens of this process.

    Args:
        settings: Names the token files.
        data_dir: Directory for tokens set by the API; None keeps them in memory only.
        node: Name of this host, for the rights of the recovery token.

    Attributes:
        unreadable: Errors of the token files that can't be used now.
    """

    def __init__(self, settings: AccessSettings, data_dir: Path | None, node: str) -> None:
        self.node = node
        self._settings = settings
        self._kept_in = None if data_dir is None else data_dir / FILE_NAME
        self._from_settings: dict[TokenKind, str] = {}
        self._from_api: dict[TokenKind, str] = {}
        self.unreadable: dict[TokenKind, str] = {}
        self._writing = asyncio.Lock()
        self._changed: list[Callable[[], None]] = []
        rules = (
            Rule(Resource.AGENT, node, False, Level.WRITE),
            Rule(Resource.NODE, "", True, Level.READ),
        )
        self._recovery = Principal(
            "agent-recovery", "Recovery token of this agent", Rights(rules, Level.DENY)
        )

    @property
    def default(self) -> str:
        """Secret for requests without a token; "" for none."""
        return self._get(TokenKind.DEFAULT)

    @property
    def agent(self) -> str:
        """Secret for requests of the agent itself; "" for none."""
        return self._get(TokenKind.AGENT) or self.default

    @property
    def dns(self) -> str:
        """Secret whose rights decide what DNS shows; "" for the anonymous token."""
        return self._get(TokenKind.DNS) or self.default

    @property
    def definitions(self) -> str:
        """Secret for services from definition files that name none; "" for none."""
        return self._get(TokenKind.FILES) or self.default

    def own_principal(self, secret: str) -> Principal | None:
        """Return the principal of the recovery token; None for any other secret."""
        recovery = self._get(TokenKind.RECOVERY)
        # Hashes, since the time of a comparison of the texts would tell about the token.
        is_it = bool(recovery) and hash_secret(secret) == hash_secret(recovery)
        return self._recovery if is_it else None

    def is_from_api(self, kind: TokenKind) -> bool:
        """Return whether the API has set a token, so that the settings have no effect on it."""
        return kind in self._from_api

    def on_change(self, callback: Callable[[], None]) -> None:
        """Add a callback that runs after each change."""
        self._changed.append(callback)

    def load(self) -> None:
        """Read the token files, and the tokens that were set by the API.

        Raises:
            ConfigurationError: A file can't be used.
        """
        self._from_settings = {kind: self._read(kind) for kind in SETTINGS}
        if self._kept_in is not None and exists(self._kept_in):
            try:
                data = self._kept_in.read_bytes()
                self._from_api = msgspec.json.decode(data, type=dict[TokenKind, str])
            except (OSError, ValueError) as error:
                raise ConfigurationError(f"{self._kept_in}: {_reason(error)}") from error
        for kind in self._from_api:
            if self._from_settings.get(kind):
                log.warning(
                    "token_of_settings_not_used",
                    kind=kind.value,
                    reason="the API has set another one",
                    remedy=f"set that to an empty text by PUT /v1/agent/token/{kind.value}",
                )

    def reload(self) -> None:
        """Read the files again. A file that can't be used is logged, and its last token stays."""
        before = dict(self._from_settings)
        for kind in SETTINGS:
            try:
                self._from_settings[kind] = self._read(kind)
                self.unreadable.pop(kind, None)
            except ConfigurationError as error:
                if self.unreadable.get(kind) != error.message:
                    self.unreadable[kind] = error.message
                    log.error("token_not_reloaded", error=error.message)  # noqa: TRY400 - the text says it all
        if before != self._from_settings:
            log.info("tokens_reloaded")
            self._notify()

    def use(self, settings: AccessSettings) -> None:
        """Take the tokens from other settings; see `reload`."""
        self._settings = settings
        self.reload()

    async def run(self) -> None:
        """Look for changed files until cancelled."""
        while True:
            await asyncio.sleep(POLL_S)
            self.reload()

    async def put(self, kind: TokenKind, secret: str) -> None:
        """Set a token, or remove it if `secret` is empty, and write the change to disk.

        Raises:
            InvalidRequest: The text can't be a token.
            Rejected: It could not be written. The token is unchanged.
        """
        if secret and not _SECRET.fullmatch(secret):
            raise InvalidRequest("Invalid token: it must be 1 to 256 ASCII characters, no spaces")
        async with self._writing:
            tokens = {**self._from_api, kind: secret}
            tokens = {each: value for each, value in tokens.items() if value}
            if self._kept_in is not None:
                data = msgspec.json.encode({each.value: value for each, value in tokens.items()})
                try:
                    await finish_in_thread(write_durably, self._kept_in, data)
                except OSError as error:
                    raise Rejected(f"token not set: {self._kept_in}: {_reason(error)}") from error
            self._from_api = tokens
        self._notify()

    def _get(self, kind: TokenKind) -> str:
        return self._from_api.get(kind) or self._from_settings.get(kind, "")

    def _read(self, kind: TokenKind) -> str:
        """Return a token of the settings or its file; "" for none.

        Raises:
            ConfigurationError: The file can't be read, or holds something else.
        """
        name = SETTINGS[kind]
        secret = self._settings.token(name)
        if secret and not _SECRET.fullmatch(secret):
            raise ConfigurationError(f"acl.{name}_token_file must hold one token and nothing else")
        return secret

    def _notify(self) -> None:
        for callback in self._changed:
            callback()


def _reason(error: Exception) -> str:
    """Return the reason of a failure, without the content of the file."""
    return (error.strerror or "error") if isinstance(error, OSError) else "the file is damaged"
