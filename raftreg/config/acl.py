"""Settings of access control."""

from __future__ import annotations

from pathlib import Path
from typing import Final, Literal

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
    """Tokens in the settings themselves, as Consul's agent files have them.

    Attributes:
        initial_management, agent, default, dns, config_file_service_registration, agent_recovery:
            See the settings of the same name with `_token_file`.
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
    """Settings of access control, the table `[acl]`.

    Attributes:
        enabled: Servers: turn access control on. It begins in audit mode, which refuses nothing.
        enforce: Servers: begin by refusing requests without permission.
        default_policy: Servers: what is allowed without a rule, when access control is turned on.
        initial_management_token_file: Servers: file with a management token to create.
        agent_token_file: File with the token of this process for its own requests.
        default_token_file: File with the token for requests without one.
        default_token_local: Servers: the default token counts only for plain HTTP on loopback, and
            on the Unix socket.
        dns_token_file: File with the token for DNS queries; "" means the default token.
        config_file_service_registration_token_file: File with the token for services from
            definition files that name none; "" means the default token.
        agent_recovery_token_file: File with a token that administers this process, also while no
            server can be reached.
        open: Accept a listener that is open to everyone, without a warning.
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

    Raises:
        ConfigurationError: The file can't be read, is too large, or holds something else. The text
            quotes nothing from it.
    """
    token = read_text(file, TOKEN_BYTES_MAX, what="the token file").strip()
    if "\n" in token:
        raise ConfigurationError(f"{file} has several lines: write only the token into it")
    if odd := [at for at, each in enumerate(token, 1) if not " " <= each <= "~"]:
        raise ConfigurationError(
            f"{file}: character {odd[0]} of the token is not printable ASCII: copy the token again"
        )
    return token
