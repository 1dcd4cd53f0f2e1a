"""The tables of access control. Servers have them in their state, agents have a copy."""

import itertools
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from raftreg.core.access.builtin import FIXED_POLICIES
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    ANONYMOUS_SECRET,
    AclPolicy,
    AclRole,
    AclSettings,
    AclToken,
    Mode,
    hash_secret,
)
from raftreg.core.limits.sizes import size_of

#: The anonymous token exists without having been written.
_ANONYMOUS: Final = AclToken(
    accessor=ANONYMOUS_ID,
    secret_hash=hash_secret(ANONYMOUS_SECRET),
    description="Anonymous Token",
)
#: Numbers for `AclTable.generation`.
_generations = itertools.count(1)


class AclTable:
    """Settings, tokens, policies and roles.

    The rows are public for reading. Only the `put_*` and `remove_*` methods change them.

    Attributes:
        settings: Settings of the cluster.
        tokens: Tokens by accessor.
        policies, roles: Rows by id.
        generation: Another number after each change, and in each table.
        generation_without_logins: The same, but logins and logouts leave it unchanged.
        removed_index: Registry index of the last removal of a policy or role; 0 if there was none
            since the table was made.
        size_bytes: Size of the rows that commands have written (`raftreg.core.limits.sizes`).
    """

    def __init__(self) -> None:
        self.settings = AclSettings()
        self.tokens: dict[str, AclToken] = {ANONYMOUS_ID: _ANONYMOUS}
        self.policies: dict[str, AclPolicy] = dict(FIXED_POLICIES)
        self.roles: dict[str, AclRole] = {}
        self.generation = self.generation_without_logins = next(_generations)
        self.removed_index = 0
        self.size_bytes = 0
        self._accessors: dict[bytes, str] = {_ANONYMOUS.secret_hash: ANONYMOUS_ID}
        self._former: dict[bytes, str] = {}
        self._children: dict[str, set[str]] = {}
        self._policy_ids = {row.name.lower(): row.id for row in self.policies.values()}
        self._role_ids: dict[str, str] = {}

    @property
    def is_on(self) -> bool:
        """True if requests are checked, be it only to count denials."""
        return self.settings.mode is not Mode.OFF

    def token_with(self, secret_hash: bytes) -> AclToken | None:
        """Return the token whose secret has this hash, whether or not it has expired."""
        return self.tokens.get(self._accessors.get(secret_hash, ""))

    def token_formerly_with(self, secret_hash: bytes) -> AclToken | None:
        """Return the token whose former secret has this hash, whether or not that has ended."""
        return self.tokens.get(self._former.get(secret_hash, ""))

    def next_grace_end_ms(self) -> int | None:
        """Return the Unix time at which the first former secret ends; None if there is none."""
        formers = (self.tokens[accessor].former for accessor in self._former.values())
        return min((each.until_ms for each in formers if each), default=None)

    def children(self, accessor: str) -> list[AclToken]:
        """Return the tokens whose parent is this token, sorted by accessor."""
        return [self.tokens[each] for each in sorted(self._children.get(accessor, ()))]

    def child_counts(self) -> Iterator[tuple[str, int]]:
        """Yield the holder of each parent with the number of its children. Tokens may change."""
        for accessor, children in self._children.copy().items():
            if parent := self.tokens.get(accessor):
                yield parent.origin.holder or accessor, len(children)

    def policy_named(self, name: str) -> AclPolicy | None:
        """Return a policy by name; letter case is ignored."""
        return self.policies.get(self._policy_ids.get(name.lower(), ""))

    def role_named(self, name: str) -> AclRole | None:
        """Return a role by name; letter case is ignored."""
        return self.roles.get(self._role_ids.get(name.lower(), ""))

    def linked_names(self, *rows: object) -> dict[str, str]:
        """Return the names of the existing policies and roles that some rows link to, by id."""
        grants = (row.grants for row in rows if isinstance(row, AclToken | AclRole))
        policies = (self.policies.get(id_) for each in grants for id_ in each.policies)
        roles = (self.roles.get(id_) for row in rows for id_ in getattr(row, "roles", ()))
        return {each.id: each.name for each in (*policies, *roles) if each}

    def put_settings(self, row: AclSettings) -> None:
        """Replace the settings."""
        self.settings = row
        self._changed()

    def put_token(self, row: AclToken) -> None:
        """Write a token; replaces the one with the same accessor."""
        old = self.tokens.get(row.accessor)
        if old is not None:
            self._unlink_token(old)
        if row.origin.parent:
            self._children.setdefault(row.origin.parent, set()).add(row.accessor)
        self.tokens[row.accessor] = row
        self.size_bytes += size_of(row) - (0 if old is _ANONYMOUS else size_of(old))
        self._accessors[row.secret_hash] = row.accessor
        if row.former:
            self._former[row.former.secret_hash] = row.accessor
        self._changed(by_login=old is None and bool(row.origin.method))

    def remove_token(self, accessor: str) -> None:
        """Delete an existing token, other than the anonymous one."""
        row = self.tokens.pop(accessor)
        self.size_bytes -= size_of(row)
        self._unlink_token(row)
        self._changed(by_login=bool(row.origin.method))

    def _changed(self, *, by_login: bool = False) -> None:
        self.generation = next(_generations)
        if not by_login:
            self.generation_without_logins = self.generation

    def _unlink_token(self, row: AclToken) -> None:
        _unlink(self._accessors, row.secret_hash, row.accessor)
        if row.former:
            _unlink(self._former, row.former.secret_hash, row.accessor)
        if parent := row.origin.parent:
            self._children[parent].remove(row.accessor)
            if not self._children[parent]:
                del self._children[parent]

    def put_policy(self, row: AclPolicy) -> None:
        """Write a policy; replaces the one with the same id."""
        old = self.policies.get(row.id)
        if old is not None:
            _unlink(self._policy_ids, old.name.lower(), row.id)
        self.policies[row.id] = row
        self.size_bytes += size_of(row) - size_of(old)
        self._policy_ids[row.name.lower()] = row.id
        self._changed()

    def remove_policy(self, policy_id: str, index: int = 0) -> None:
        """Delete an existing policy at a registry index. Links to it stay, and grant nothing."""
        self.removed_index = index
        self.size_bytes -= size_of(self.policies[policy_id])
        _unlink(self._policy_ids, self.policies.pop(policy_id).name.lower(), policy_id)
        self._changed()

    def put_role(self, row: AclRole) -> None:
        """Write a role; replaces the one with the same id."""
        old = self.roles.get(row.id)
        if old is not None:
            _unlink(self._role_ids, old.name.lower(), row.id)
        self.roles[row.id] = row
        self.size_bytes += size_of(row) - size_of(old)
        self._role_ids[row.name.lower()] = row.id
        self._changed()

    def remove_role(self, role_id: str, index: int = 0) -> None:
        """Delete an existing role at a registry index. Links to it stay, and grant nothing."""
        self.removed_index = index
        self.size_bytes -= size_of(self.roles[role_id])
        _unlink(self._role_ids, self.roles.pop(role_id).name.lower(), role_id)
        self._changed()

    def adopt_mode(self, other: AclSettings) -> None:
        """Take over mode and default policy of other settings if their mode is stricter, or off."""
        modes = list(Mode)
        if other.mode is Mode.OFF or modes.index(other.mode) > modes.index(self.settings.mode):
            self.put_settings(
                msgspec.structs.replace(
                    self.settings,
                    mode=other.mode,
                    allow_by_default=other.allow_by_default,
                    modify_index=max(self.settings.modify_index, other.modify_index),
                )
            )

    def written_tokens(self) -> list[AclToken]:
        """Return the tokens that a command has written, in table order."""
        return [row for row in self.tokens.values() if row is not _ANONYMOUS]

    def written_policies(self) -> list[AclPolicy]:
        """Return the policies that a command has written, in table order."""
        return [row for row in self.policies.values() if row.id not in FIXED_POLICIES]

    def load(
        self,
        settings: AclSettings,
        tokens: Iterable[AclToken],
        policies: Iterable[AclPolicy],
        roles: Iterable[AclRole],
    ) -> None:
        """Fill a new table with stored rows.

        Raises:
            ValueError: Two rows have the same id, name or secret.
        """
        self.settings = settings
        for policy in policies:
            if policy.id in self.policies or self.policy_named(policy.name) is not None:
                raise ValueError(f"two policies are called {policy.name!r} or {policy.id}")
            self.put_policy(policy)
        for role in roles:
            if role.id in self.roles or self.role_named(role.name) is not None:
                raise ValueError(f"two roles are called {role.name!r} or {role.id}")
            self.put_role(role)
        for token in tokens:
            old, same_secret = self.tokens.get(token.accessor), self.token_with(token.secret_hash)
            if old not in (None, _ANONYMOUS) or same_secret not in (None, old):
                raise ValueError(f"token {token.accessor} exists twice, or its secret does")
            self.put_token(token)


def _unlink[Key: (str, bytes)](ids: dict[Key, str], key: Key, row_id: str) -> None:
    """Remove a name or hash of a row from an index, unless it belongs to another row by now.

    An agent may receive the new owner of a name before the change of the old one.
    """
    if ids.get(key) == row_id:
        del ids[key]
