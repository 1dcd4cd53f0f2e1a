"""Formats of joining a cluster: the text of an invitation, and the bodies of its requests."""

import base64
import zlib
from typing import Annotated, BinaryIO, Final, Literal

import msgspec

from raftreg.config import Label
from raftreg.config.text_files import read_all
from raftreg.decoding import MsgpackDecoder, file_text
from raftreg.errors import ConfigurationError

PREFIX: Final = "rr1-"
WORD_CHARS_MAX: Final = 16 * 1024
ADDRESSES_MAX: Final = 16
SERVICES_MAX: Final = 256
#: Services of an owner, and roles, in one invitation.
RIGHTS_MAX: Final = 64
CA_PATH: Final = "/v1/acl/join/ca"
SERVERS_PATH: Final = "/v1/acl/join/servers"
JOIN_PATH: Final = "/v1/acl/join"
INVITATIONS_PATH: Final = "/v1/acl/invitations"
HOSTS_PATH: Final = "/v1/acl/hosts"
ABSENT_PATH: Final = "/v1/acl/absent-hosts"
#: Absent hosts in one request or command.
ABSENT_TOGETHER_MAX: Final = 200
ABSENT_S_MIN: Final = 60
#: Name of a person, or of a user of a host.
USER_PATTERN: Final = r"^\w[\w.@-]{0,63}$"
SERVICE_PATTERN: Final = r"^[A-Za-z0-9_.-]{1,256}$"
_CHECK_BYTES: Final = 4

#: "host[:port]" of an HTTPS listener.
Address = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_.:\[\]-]{1,261}$")]
ServicePattern = Annotated[str, msgspec.Meta(pattern=r"^([A-Za-z0-9_.-]{1,256}\*?|\*)$")]
_User = Annotated[str, msgspec.Meta(pattern=USER_PATTERN)]
_Name = Annotated[str, msgspec.Meta(pattern=SERVICE_PATTERN)]
#: Default and longest time for which the former secret of a rotated token stays valid.
GRACE_S, GRACE_S_MAX = 30.0, 86_400.0
_Secret = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f-]{32,36}$")]


class Word(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """An invitation as a host gets it.

    Attributes:
        server: It makes a server.
        addresses: Addresses of servers.
        server_name: Name in their certificates.
        ca_sha256: Hash of the certificate of their CA, in DER.
        secret: Sent only to a server that has a certificate of this CA.
        is_exclusive: An operator has named the addresses; the host may have no route to others.
        user: Name of the person whom it admits; "" for hosts.
        datacenter: Name of the datacenter that invites another one; "" for hosts. If that has no
            HTTPS, `ca_sha256` is empty.
    """

    server: bool
    addresses: Annotated[tuple[Address, ...], msgspec.Meta(min_length=1, max_length=ADDRESSES_MAX)]
    server_name: Address
    ca_sha256: bytes
    secret: Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
    is_exclusive: bool = False
    user: str = ""
    datacenter: str = ""

    def __repr__(self) -> str:
        return "Word(…)"

    def text(self) -> str:
        """Return the invitation as one word, which needs no quotes in a shell, YAML or a URL."""
        data = msgspec.msgpack.encode(self)
        return PREFIX + base64.b32encode(data + _check(data)).decode().rstrip("=").lower()


_decoder = MsgpackDecoder[Word](Word)


def parse_word(text: str) -> Word:
    """Parse an invitation. Letter case and white space, as from a wrapped line, are ignored.

    Raises:
        ConfigurationError: The text is no whole invitation. The message does not repeat it.
    """
    word = "".join(text.split()).lower()
    if not word.startswith(PREFIX) or len(word) > WORD_CHARS_MAX:
        raise ConfigurationError(
            f"this is no invitation: `raftreg invite` prints one, which begins with {PREFIX}"
        )
    digits = word.removeprefix(PREFIX)
    try:
        data = base64.b32decode(digits + "=" * (-len(digits) % 8), casefold=True)
        if data[-_CHECK_BYTES:] == _check(data[:-_CHECK_BYTES]):
            return _decoder.decode(data[:-_CHECK_BYTES])
    except ValueError, msgspec.DecodeError:
        pass
    raise ConfigurationError("the invitation is cut short or mistyped: copy the whole word again")


def _check(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(_CHECK_BYTES)


class InviteBody(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    rename="pascal",
    forbid_unknown_fields=True,
    omit_defaults=True,
):
    """Terms of a new invitation.

    Attributes:
        server: It makes a server, which gets all secrets of the cluster.
        uses: Number of hosts that it admits; 0: any number. Default: 1 for a server, else 0.
        ttl_s: Seconds for which it is valid; 0: for ever. Default: 1 h for a server, else 24 h.
        services: Services that its hosts may register: names, and prefixes with `*`. Default: all.
        may_replace: A host may take the name of one whose lease has expired. A server always may.
        addresses: Addresses at which the hosts reach servers. Default: those of the servers.
        keys: Its hosts may use their own sessions, and the keys below `app/SERVICE/`.
        user: Name of a person. It then admits no host, and gives one token. That token may do
            everything, unless one of the next four fields names its rights.
        read_only: That person may read everything, also all keys.
        owner_of: Services that the person owns: see the template `builtin/service-owner`.
        auditor: The person reads configuration and history, but no values of keys.
        roles: Names of roles of the person.
        token_ttl_s: Seconds after the join at which the person's token ends; 0: never.
    """

    server: bool = False
    uses: Annotated[int, msgspec.Meta(ge=0, le=1 << 31)] | None = None
    ttl_s: Annotated[float, msgspec.Meta(ge=0, le=1 << 32)] | None = msgspec.field(
        default=None, name="TTLSeconds"
    )
    services: Annotated[tuple[ServicePattern, ...], msgspec.Meta(max_length=SERVICES_MAX)] = ()
    may_replace: bool = False
    addresses: Annotated[tuple[Address, ...], msgspec.Meta(max_length=ADDRESSES_MAX)] = ()
    keys: bool = True
    user: _User | None = None
    read_only: bool = False
    owner_of: Annotated[tuple[str, ...], msgspec.Meta(max_length=RIGHTS_MAX)] = ()
    auditor: bool = False
    roles: Annotated[tuple[str, ...], msgspec.Meta(max_length=RIGHTS_MAX)] = ()
    token_ttl_s: Annotated[float, msgspec.Meta(ge=0, le=1 << 32)] = msgspec.field(
        default=0.0, name="TokenTTLSeconds"
    )

    @property
    def names_rights(self) -> bool:
        """True if the person does not get all rights."""
        return bool(self.read_only or self.owner_of or self.auditor or self.roles)


class InvitationJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """An invitation; see `InviteBody`.

    Attributes:
        expires: Seconds since the Unix epoch; 0: never.
        invitation: The text for `raftreg join`; only the response to its creation has it.
        used_by: Names of the hosts, or of the person, that have a token from it.
        datacenter: Public name of this datacenter, if it invites another one.
        servers: Its addresses that servers still have. Null if that is unknown, as for names.
        replaces: The only datacenter that its holder may replace.
        rights: Those that the person's token has now, or will get, such as `owner of web`.
        token_expires: End of that token, like `Expires`; 0 also without a token.
        unused_s: Time since its last recorded use. Uses are recorded about daily. It counts while
            the cluster runs, at most since feature level 5. Null: no record.
    """

    id: str = msgspec.field(name="ID")
    status: Literal["valid", "revoked", "used", "expired"]
    server: bool
    uses: int
    uses_max: int
    services: tuple[str, ...]
    may_replace: bool
    expires: float
    invitation: str = ""
    keys: bool = False
    user: str = ""
    read_only: bool = False
    used_by: tuple[str, ...] = ()
    datacenter: str = ""
    servers: tuple[str, ...] | None = None
    replaces: str = ""
    rights: tuple[str, ...] = ()
    token_expires: float = 0.0
    unused_s: int | None = msgspec.field(default=None, name="UnusedSeconds")


class JoinBody(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Request of a host or a person to join.

    Attributes:
        secret: Secret of the invitation, in hexadecimal digits.
        node: Name of the host; null for a person.
        token: Secret that the host has chosen for its token. With it a request can be retried.
        dry_run: Only check whether the host would be admitted.
    """

    secret: _Secret
    node: Label | None
    token: _Secret
    dry_run: bool = False

    def __repr__(self) -> str:
        return f"JoinBody({self.node!r})"


class Welcome(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The data that a host needs to join the cluster.

    Attributes:
        server: The host is a server.
        domain: Domain of DNS.
        https, raft: Addresses of the servers; `raft` only for a server.
        files: Files of `authority_dir`, by name. An agent, and a dry run, get only `ca.pem`.
        encrypt_key: Key of the Raft port, for a server of a cluster that has one.
        has_key: The cluster has such a key.
        has_other_terms: The host has joined before, with rights that this invitation does not give.
    """

    server: bool
    datacenter: Label
    domain: str
    https: tuple[str, ...]
    raft: tuple[str, ...] = ()
    files: dict[str, bytes] = {}
    encrypt_key: bytes = b""
    has_key: bool = False
    has_other_terms: bool = False

    def __repr__(self) -> str:
        return f"Welcome({self.datacenter!r})"


class GrantBody(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Request of a host for the token of a local user.

    Attributes:
        user: Name of the user.
        services: All services as which the user may act.
        token: A new secret that the host has chosen.
        present: The secret that the user has. If it is still valid, it stays in place of `Token`.
    """

    user: _User
    services: Annotated[tuple[_Name, ...], msgspec.Meta(min_length=1, max_length=SERVICES_MAX)]
    token: _Secret
    present: str = ""

    def __repr__(self) -> str:
        return f"GrantBody({self.user!r})"


class RotateBody(msgspec.Struct, frozen=True, kw_only=True):
    """Request for the rotation of a token.

    Attributes:
        secret: The new secret, which the client has chosen and stored: a random UUID.
        grace_s: Seconds for which the former secret stays valid.
    """

    secret: _Secret = msgspec.field(name="SecretID")
    grace_s: Annotated[float, msgspec.Meta(ge=0, le=GRACE_S_MAX)] = msgspec.field(
        name="GraceSeconds", default=GRACE_S
    )

    def __repr__(self) -> str:
        return "RotateBody()"


class GrantJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The token of a local user of a host.

    Attributes:
        services: Services as which the user may act, as far as the host may.
        keys: Prefixes of the keys that the user may write.
        has_new_secret: The request has set the secret to its `Token`.
    """

    user: str
    accessor: str = msgspec.field(name="AccessorID")
    services: tuple[str, ...]
    keys: tuple[str, ...]
    has_new_secret: bool = False


class AbsentHostJson(msgspec.Struct, frozen=True, rename="pascal"):
    """A joined host without a valid lease.

    Attributes:
        absent_s: Counts while the cluster runs, at most since a restore or the upgrade to 0.5.
    """

    node: str
    absent_s: int = msgspec.field(name="AbsentSeconds")


class ForgetBody(msgspec.Struct, frozen=True, rename="pascal"):
    """Hosts to remove.

    Attributes:
        absent_s: A host stays unless it has been absent for this long when the change is applied.
    """

    nodes: Annotated[tuple[str, ...], msgspec.Meta(max_length=ABSENT_TOGETHER_MAX)]
    absent_s: Annotated[int, msgspec.Meta(ge=ABSENT_S_MIN, le=1 << 40)] = msgspec.field(
        name="AbsentSeconds"
    )


def read_word(file: BinaryIO, place: str) -> Word:
    """Read an invitation from a file. The text of a `ConfigurationError` begins with `place`."""
    try:
        return parse_word(file_text(read_all(file, 4 * WORD_CHARS_MAX, "it")))
    except (ValueError, ConfigurationError) as error:
        raise ConfigurationError(f"{place}: {error}") from None
