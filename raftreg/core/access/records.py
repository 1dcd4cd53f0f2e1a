"""Records of access control: settings, tokens, policies and roles.

They are rows of the replicated state and of snapshots, so a new field needs a default and a feature
level (`raftreg.core.compatibility`).
"""

import enum
import hashlib
from typing import Final

import msgspec

from raftreg.core.changes import Topic

ANONYMOUS_ID: Final = "00000000-0000-0000-0000-000000000002"
#: What old clients send for the anonymous token.
ANONYMOUS_SECRET: Final = "anonymous"
#: Start of a secret that is stored as its hash.
HASHED: Final = "sha256:"
MANAGEMENT_ID: Final = "00000000-0000-0000-0000-000000000001"
READ_ONLY_ID: Final = "00000000-0000-0000-0000-000000000002"


class Mode(enum.Enum):
    """Treatment of requests without the needed permission."""

    OFF = "off"  #: nothing is checked
    AUDIT = "audit"  #: the denial is counted, and the request is answered
    ENFORCE = "enforce"  #: the request is refused


class AclSettings(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Settings of the whole cluster.

    Attributes:
        allow_by_default: Objects without a matching rule are accessible (`default_policy`).
        bootstrap_index: Index at which the first management token was created; 0: not yet.
        initial_token: Hash of the last management token that was created from the settings of a
            server. It is not created again after its deletion.
        datacenter: Public name of this datacenter, by which grants may also name it.
    """

    mode: Mode = Mode.OFF
    allow_by_default: bool = False
    bootstrap_index: int = 0
    initial_token: bytes = b""
    datacenter: str = ""
    create_index: int = 0
    modify_index: int = 0


class ServiceIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """Rights of a service: to register itself and its sidecar, and to discover others.

    Attributes:
        datacenters: Where it is valid; empty: everywhere.
    """

    name: str
    datacenters: tuple[str, ...] = ()


class NodeIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """Rights of an agent: to register its node, and to discover services."""

    name: str
    datacenter: str


class TemplatedPolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """A policy made from one of the `builtin/` templates.

    Attributes:
        variable: Name that is put into the template; "" if it has none.
    """

    template: str
    variable: str = ""
    datacenters: tuple[str, ...] = ()


class Grants(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Rights of a token or a role.

    Attributes:
        policies: Ids of policies. Those that were deleted grant nothing.
    """

    policies: tuple[str, ...] = ()
    service_identities: tuple[ServiceIdentity, ...] = ()
    node_identities: tuple[NodeIdentity, ...] = ()
    templated_policies: tuple[TemplatedPolicy, ...] = ()


class Origin(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Source of a token that an invitation, a grant or a login has created.

    Attributes:
        holder: Name of the host, the person or the local user; the subject of a login.
        method: Name of the auth method of a login.
        invitation: Id of the invitation.
        parent: Accessor of the host's token, for a grant. The token has no right that its parent
            lacks, and is deleted with it.
        forget_after_s: Seconds for which a host's token outlasts its node; 0: for ever.
    """

    holder: str = ""
    method: str = ""
    invitation: str = ""
    parent: str = ""
    forget_after_s: float = 0.0


NO_ORIGIN: Final = Origin()


class FormerSecret(msgspec.Struct, frozen=True):
    """The secret of a token before its rotation. It ends at `until_ms`, a Unix time."""

    secret_hash: bytes
    until_ms: int


class AclToken(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A token. Its secret is not stored, only a hash.

    Attributes:
        accessor: Public id.
        secret_hash: See `hash_secret`.
        roles: Ids of roles.
        local: In other datacenters it permits only lookups.
        created_ms, expires_ms: Milliseconds since the Unix epoch; `expires_ms` 0: never.
        dormant: Its host has long been absent. Agents do not know it, and it gets no certificate.
        former: Its last secret, during the grace period of a rotation.
    """

    accessor: str
    secret_hash: bytes
    description: str = ""
    grants: Grants = Grants()
    roles: tuple[str, ...] = ()
    local: bool = False
    created_ms: int = 0
    expires_ms: int = 0
    origin: Origin = NO_ORIGIN
    dormant: bool = False
    create_index: int = 0
    modify_index: int = 0
    former: FormerSecret | None = None

    @property
    def label(self) -> str:
        """Name in the history and in denials. The description of a login names no workload."""
        method = self.origin.method
        return f"login {method}: {self.origin.holder}" if method else self.description


class AclPolicy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A named text of rules.

    Attributes:
        rules: The text as written, in HCL or JSON.
        datacenters: Where it is valid; empty: everywhere.
    """

    id: str
    name: str
    description: str = ""
    rules: str = ""
    datacenters: tuple[str, ...] = ()
    create_index: int = 0
    modify_index: int = 0


class AclRole(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A named set of grants, which tokens can link to."""

    id: str
    name: str
    description: str = ""
    grants: Grants = Grants()
    create_index: int = 0
    modify_index: int = 0


def row_topic(kind: str, row_id: str) -> Topic:
    """Return the topic of a row: of a "token", "role" or "policy", or of the "settings" (id "")."""
    return "acl-row", f"{kind}/{row_id}"


def hash_secret(secret: str) -> bytes:
    """Return the hash by which a token is stored and found.

    Secrets are random UUIDs, so a plain hash protects them: there is nothing to guess. Letter case
    is ignored, as in Consul.
    """
    return hashlib.sha256(secret.lower().encode("utf-8", "surrogateescape")).digest()


def stored_secret(secret: str) -> str:
    """Return a secret as other records store it: prepared queries have the token they run with."""
    return HASHED + hash_secret(secret).hex()
