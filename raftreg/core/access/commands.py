"""Commands that change the tables of access control.

A command that creates a row is refused if there is one with the same id, and an update if there is
none. So neither undoes a deletion that was made meanwhile.
"""

import msgspec

from raftreg.core.access.records import AclPolicy, AclRole, AclToken, Mode


class AclConfigure(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-configure"
):
    """Changes the settings of the cluster. The result is False if the condition does not hold.

    Attributes:
        mode: The new mode.
        expected_mode: Condition: the present mode.
        allow_by_default: New default policy; None keeps the present one.
    """

    mode: Mode
    expected_mode: Mode
    allow_by_default: bool | None = None


class AclBootstrap(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-bootstrap"
):
    """Creates the first management token. The result is its accessor.

    Attributes:
        token: The token.
        reset_index: Index of the last bootstrap, which permits one more; 0 permits only the first.
        initial_token: New value of the setting with this name; b"" keeps the present one.
    """

    token: AclToken
    reset_index: int = 0
    initial_token: bytes = b""


class AclTokenSet(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-token-set"
):
    """Writes a token. The result is its accessor.

    Attributes:
        token: The row. Its own indexes are ignored.
        update: Replace an existing token, which keeps its secret, times, origin and `local`.
    """

    token: AclToken
    update: bool = False


class AclTokenRotate(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-token-rotate"
):
    """Gives a token a new secret. If it has that one already, only the grace period is shortened.

    Attributes:
        present_hash: Condition: the hash of the secret that is replaced.
        secret_hash: Hash of the new secret.
        lookup_hash: For the token of a host: the new hash of its token for look-ups; b"" for none.
        until_ms: Unix time at which the former secret ends; 0: at once.
    """

    accessor: str
    present_hash: bytes
    secret_hash: bytes
    lookup_hash: bytes = b""
    until_ms: int = 0


class AclTokenDelete(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-token-delete"
):
    """Deletes tokens. The result is False if none of them exists."""

    accessors: tuple[str, ...]


class AclPolicySet(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-policy-set"
):
    """Writes a policy. The result is its id. With `update` the policy must exist."""

    policy: AclPolicy
    update: bool = False


class AclPolicyDelete(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-policy-delete"
):
    """Deletes a policy. The result is False if it does not exist."""

    id: str


class AclRoleSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-role-set"):
    """Writes a role. The result is its id. With `update` the role must exist."""

    role: AclRole
    update: bool = False


class AclRoleDelete(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="acl-role-delete"
):
    """Deletes a role. The result is False if it does not exist."""

    id: str
