"""Settings of access control."""

import re
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from raftreg.config.text_files import read_text
from raftreg.errors import ConfigurationError

TOKEN_BYTES_MAX: Final = 4096
#: Name of the file in which a joined host has its default token, which only reads the catalog.
LOOKUP_TOKEN: Final = "lookup-token"
#: File in the data directory that permits one more bootstrap.
RESET_FILE: Final = "acl-bootstrap-reset"
#: In that file, it stands for the index of the last bootstrap, whatever it is.
RESET_LAST: Final = "last"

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
            it may be any text; with the API on the network, it needs 16 characters.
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
        enabled: On servers: turn access control on, and enforce it. On agents: refuse all requests
            until the cluster has turned it on. See docs/operations/access-control.md.
        enforce: Servers only: with `false`, access control starts in audit mode, which counts
            missing permissions and denies nothing. Later, `raftreg acl enforce` sets the mode.
        default_policy: Servers only: allow or deny what no rule mentions; `deny` if it is not set.
            A written `deny` also applies to a cluster that has started with `allow`.
        initial_management_token_file: Servers only: file with a UUID. The leader creates a
            management token with this secret, so `raftreg acl bootstrap` is not needed.
        agent_token_file: File with the token of this process for its own requests.
        default_token_file: File with the token for requests that have none.
        default_token_local: The default token counts only for plain HTTP on loopback, on the Unix
            socket, and for DNS. With a default token and the API on the network, it must be set.
        dns_token_file: File with the token for DNS queries. If empty, the default token is used.
        config_file_service_registration_token_file: File with the token for services from
            definition files that name none. If empty, the default token is used.
        agent_recovery_token_file: File with a token that administers this process, also while no
            server can be reached.
        login_idle_s: Servers only: a token from a login without `MaxTokenTTL` is deleted after
            this time without use, and within one more day. 0 keeps such tokens.
        open: Start although other hosts can use the HTTP API without a token, or the Raft port
            without a key. They can then read and change everything. `raftreg dev` needs no such
            setting.
        tokens: Tokens instead of files.
    """

    enabled: bool = False
    enforce: bool | None = None
    default_policy: Literal["allow", "deny"] | None = None
    initial_management_token_file: str = ""
    agent_token_file: str = ""
    default_token_file: str = ""
    default_token_local: bool | None = None
    dns_token_file: str = ""
    config_file_service_registration_token_file: str = ""
    agent_recovery_token_file: str = ""
    login_idle_s: Annotated[float, msgspec.Meta(ge=0)] = 2_592_000.0
    open: bool = False
    tokens: AclTokens = AclTokens()

    @property
    def starts_closed(self) -> bool:
        """Whether access control begins by refusing all that no rule allows."""
        return self.enabled and self.enforce is not False and self.default_policy != "allow"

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
