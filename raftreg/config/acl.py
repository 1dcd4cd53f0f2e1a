"""Settings of access control."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from raftreg.config.text_files import read_text
from raftreg.errors import ConfigurationError

TOKEN_BYTES_MAX: Final = 4096

TokenName = Literal[
    "initial_management",
    "agent",
    "default",
    "dns",
    "config_file_service_registration",
    "agent_recovery",
]


class AclTokens(msgspec.Struct, frozen=True, kw_only=True):
    """Tokens in the settings themselves, under the names that Consul's agent files use.

    Attributes:
        initial_management: The token itself, instead of `acl.initial_management_token_file`. Here
            it may be any text; a short one causes a warning in the log.
        agent: The token itself, instead of `acl.agent_token_file`.
        default: The token itself, instead of `acl.default_token_file`.
        dns: The token itself, instead of `acl.dns_token_file`.
        config_file_service_registration: The token itself, instead of
            `acl.config_file_service_registration_token_file`.
        agent_recovery: The token itself, instead of `acl.agent_recovery_token_file`.
    """

    initial_management: str = ""
    agent: str = ""
    default: str = ""
    dns: str = ""
    config_file_service_registration: str = ""
    agent_recovery: str = ""

    def __repr__(self) -> str:
        """Return no token: settings may be logged."""
        return "AclTokens(…)"


class AccessSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of access control.

    Attributes:
        enabled: Servers only: turn access control on. It starts in audit mode, which counts missing
            permissions and denies nothing. See docs/operations/access-control.md.
        enforce: On servers: skip audit mode, and deny requests without permission from the start.
            On agents: deny all requests until a server has sent the tokens.
        default_policy: Servers only: allow or deny what no rule mentions. Like `enforce`, it counts
            only when access control is first enabled.
        initial_management_token_file: Servers only: file with a UUID. The leader creates a
            management token with this secret, so `raftreg acl bootstrap` is not needed.
        agent_token_file: File with the token of this process for its own requests.
        default_token_file: File with the token for requests that have none.
        default_token_local: The default token counts only for plain HTTP on loopback, on the Unix
            socket, and for DNS.
        dns_token_file: File with the token for DNS queries. If empty, the default token is used.
        config_file_service_registration_token_file: File with the token for services from
            definition files that name none. If empty, the default token is used.
        agent_recovery_token_file: File with a token that administers this process, also while no
            server can be reached.
        login_idle_s: Servers only: a token from a login without `MaxTokenTTL` is deleted after
            this time without use, and within one more day. 0 keeps such tokens.
        open: Accept that everyone can use the HTTP API of this process, and log no warning about
            it.
        tokens: Tokens instead of files.
    """

    enabled: bool = False
    enforce: bool = False
    default_policy: Literal["allow", "deny"] = "deny"
    initial_management_token_file: str = ""
    agent_token_file: str = ""
    default_token_file: str = ""
    default_token_local: bool = False
    dns_token_file: str = ""
    config_file_service_registration_token_file: str = ""
    agent_recovery_token_file: str = ""
    login_idle_s: Annotated[float, msgspec.Meta(ge=0)] = 2_592_000.0
    open: bool = False
    tokens: AclTokens = AclTokens()

    def token(self, name: TokenName) -> str:
        """Return a token of this process, from the settings or its file; "" for none.

        Raises:
            ConfigurationError: The file can't be read.
        """
        secret: str = getattr(self.tokens, name)
        file: str = getattr(self, f"{name}_token_file")
        return secret or (token_in(Path(file)) if file else "")


def token_in(file: Path) -> str:
    """Return the token in a file, without white space around it; "" if the file is empty.

    The file may also hold the whole output of `raftreg acl token create`.

    Raises:
        ConfigurationError: The file can't be read, is too large, or holds something else. The text
            quotes nothing from it.
    """
    token = read_text(file, TOKEN_BYTES_MAX, what="the token file").strip()
    if created := re.match(r"AccessorID: +\S+\s+SecretID: +([0-9a-f-]{36})\s", token):
        return created[1]
    if "\n" in token:
        raise ConfigurationError(f"{file} has several lines: write only the token into it")
    if odd := [at for at, each in enumerate(token, 1) if not " " <= each <= "~"]:
        raise ConfigurationError(
            f"{file}: character {odd[0]} of the token is not printable ASCII: copy the token again"
        )
    return token
