"""Invitations, by which hosts and people get their tokens: rows and commands."""

import enum
from typing import Final

import msgspec

from raftreg.core.access.records import AclPolicy, AclToken, Grants
from raftreg.core.datacenters.records import Terms

_ID_BYTES: Final = 6


class Standing(enum.Enum):
    """Whether an invitation admits a host, or why not."""

    VALID = "valid"
    REVOKED = "revoked"
    USED = "used"
    EXPIRED = "expired"


class PersonTerms(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Rights, lifetime and use of the token of an invited person.

    Attributes:
        grants: None: all rights, unless the invitation is `read_only`.
        roles: Ids of roles.
        ttl_ms: Lifetime of the token; 0: no end.
        used_ms: Cluster time of its last recorded use; None: no record yet.
    """

    grants: Grants | None = None
    roles: tuple[str, ...] = ()
    ttl_ms: int = 0
    used_ms: int | None = None


class Invitation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An invitation. Its secret is not stored, only a hash.

    Attributes:
        secret_hash: See `hash_secret`.
        server: It makes a server, which gets all secrets of the cluster.
        uses_max: Number of hosts that it admits; 0: any number.
        uses: Number of hosts that it has admitted.
        services: Services that these hosts may register: names, and prefixes with `*` at the end.
            Empty: all.
        may_replace: A host may take the name of one whose lease has ended.
        keys: These hosts may use their own sessions, and the keys of their services.
        user: Name of the person whom it admits in place of hosts.
        read_only: That person may read everything.
        person: More about the token of that person.
        datacenter: Terms for the datacenter that it admits in place of hosts.
        created_ms, expires_ms: Milliseconds since the Unix epoch; `expires_ms` 0: never.
        addresses: Those in its text, if all were addresses of servers; otherwise empty.
    """

    secret_hash: bytes
    server: bool = False
    uses_max: int = 0
    uses: int = 0
    services: tuple[str, ...] = ()
    may_replace: bool = False
    keys: bool = False
    user: str = ""
    read_only: bool = False
    datacenter: Terms | None = None
    revoked: bool = False
    created_ms: int = 0
    expires_ms: int = 0
    addresses: tuple[str, ...] = ()
    person: PersonTerms = PersonTerms()

    @property
    def id(self) -> str:
        """Public id."""
        return invitation_id(self.secret_hash)

    def standing(self, now_ms: int) -> Standing:
        """Return its standing at a time in milliseconds since the Unix epoch."""
        if self.revoked:
            return Standing.REVOKED
        if 0 < self.uses_max <= self.uses:
            return Standing.USED
        return Standing.EXPIRED if 0 < self.expires_ms <= now_ms else Standing.VALID


def invitation_id(secret_hash: bytes) -> str:
    """Return the public id of the invitation whose secret has this hash."""
    return secret_hash[:_ID_BYTES].hex()


class InvitationCreate(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="invitation-create"
):
    """Creates an invitation. The result is its id."""

    invitation: Invitation


class InvitationRevoke(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="invitation-revoke"
):
    """Ends an invitation. The result is False if it is unknown.

    Hosts that have used it stay; the token of a person is deleted.
    """

    id: str


class HostPoliciesTrim(msgspec.Struct, frozen=True, kw_only=True, tag="host-policies-trim"):
    """Deletes policies of invited hosts that nothing needs at `now_ms`. The result is True."""

    now_ms: int


class HostAdmit(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="host-admit"):
    """Uses an invitation, and creates the tokens of a host. The result is True.

    For a host that has these tokens already it changes nothing, whatever the invitation is.

    Attributes:
        secret_hash: That of the invitation.
        node: Name of the host.
        token: The host's own token. Its `created_ms` is the time of the request.
        lookup_token: The token for programs on the host that have none.
        policy, keys_policy: Policies that `token` links to; each is created unless one has its id.
    """

    secret_hash: bytes
    node: str
    token: AclToken
    lookup_token: AclToken
    policy: AclPolicy | None = None
    keys_policy: AclPolicy | None = None


class PersonAdmit(msgspec.Struct, frozen=True, kw_only=True, tag="person-admit"):
    """Uses an invitation, and creates the token of a person; otherwise like `HostAdmit`."""

    secret_hash: bytes
    token: AclToken


class GrantSet(msgspec.Struct, frozen=True, kw_only=True, tag="grant-set"):
    """Creates or replaces the token that a host gives to a local user. The result is True.

    Attributes:
        token: The token, whose parent is that of the host.
        parent_index, former_index: Condition: `modify_index` of the parent, and of the token that
            is replaced (0: there is none). So no revoked secret becomes valid again.
    """

    token: AclToken
    parent_index: int
    former_index: int


class HostForget(msgspec.Struct, frozen=True, kw_only=True, tag="host-forget"):
    """Deletes the tokens of a stopped host with `forget_after_s`; False if it has returned."""

    node: str


class AbsentSuspend(msgspec.Struct, frozen=True, kw_only=True, tag="absent-suspend"):
    """Makes the tokens dormant of those `nodes` that have been absent for `absent_ms`."""

    nodes: tuple[str, ...]
    absent_ms: int


class AbsentForget(msgspec.Struct, frozen=True, kw_only=True, tag="absent-forget"):
    """Removes those `nodes` that have been absent for `absent_ms`, with their tokens."""

    nodes: tuple[str, ...]
    absent_ms: int
