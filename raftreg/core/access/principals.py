"""Principals: tokens with the rights that follow from their policies, roles and identities."""

import operator
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from raftreg.caches import BY_CLIENTS, KIB, MIB, Cache, Pool, weigh
from raftreg.core.access.builtin import SERVICE_OWNER, expanded, is_valid_in
from raftreg.core.access.host_tokens import is_of_person
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    ANONYMOUS_SECRET,
    AclPolicy,
    AclRole,
    AclSettings,
    AclToken,
    Grants,
    Origin,
    hash_secret,
    row_topic,
)
from raftreg.core.access.rights import NOTHING_RULES, Level, Rights, Rule, RuleSet
from raftreg.core.access.rules import parse_rules
from raftreg.core.access.table import AclTable
from raftreg.core.changes import Topic
from raftreg.errors import InvalidRequest

ACCEPTED_MAX: Final = 1000
#: Sets of rules up to this size are merged, so that a usual decision looks into one table.
MERGED_RULES_MAX: Final = 32
#: The largest sets of a token that stay apart. Each adds a lookup to a decision.
APART_SETS_MAX: Final = 16
_TOKENS_BYTES_MAX: Final = BY_CLIENTS.limit(384 * KIB, 256 * MIB)
_POLICIES_BYTES_MAX: Final = 32 * MIB
#: Memory of a principal without its rights, and of its link to a row.
_PRINCIPAL_BYTES, _ROW_BYTES = 700, 120
#: Memory of a table of rules, and of a rule without its name.
_TABLE_BYTES, _RULE_BYTES = 600, 130
_NOTHING: Final = Rights(NOTHING_RULES, Level.DENY)
_ANONYMOUS_HASH: Final = hash_secret(ANONYMOUS_SECRET)
_Source = str | frozenset[Rule]
#: Own rules, shared rules, the default, and the rights of a parent.
_RightsKey = tuple[frozenset[Rule], frozenset[RuleSet], Level, Rights | None]
_Rows = tuple[AclSettings | AclToken | AclRole | AclPolicy | None, ...]


class Limit(msgspec.Struct, frozen=True):
    """The rights that this datacenter grants to another one, with the names of both."""

    rights: Rights
    by: str
    to: str


class Principal(msgspec.Struct, frozen=True, eq=False):
    """A token with its rights.

    Attributes:
        rights: Equal rights of different tokens are the same object.
        expires_ms: See `AclToken`.
        changed_index: Registry index of the last change of a row that the rights follow from. For
            a link to a deleted row it is `AclTable.removed_index`.
        topics: Topics of these rows.
        limit: For a caller in another datacenter. `rights` are within it.
        create_index: Registry index at which the token was created.
        is_dormant: The token or its parent is dormant; see `AclToken`.
        only_own_sessions: The token is a grant, and no policy lets it write sessions.
        is_scoped: One of its policies, identities or templates is only for certain datacenters.
        is_node: It has a node identity of this datacenter.
        is_person: An invitation has made it for a person.
        is_owner: It has the template for the owner of a service.
        is_former: It was found by its former secret, whose end counts for `expires_ms`.
        find_rights: Returns its rights in another datacenter; None: they are the same.
        holder: See `Origin.holder`.
    """

    accessor: str
    description: str
    rights: Rights
    expires_ms: int = 0
    changed_index: int = 0
    topics: tuple[Topic, ...] = ()
    limit: Limit | None = None
    create_index: int = 0
    is_dormant: bool = False
    only_own_sessions: bool = False
    is_scoped: bool = False
    is_node: bool = False
    is_person: bool = False
    is_owner: bool = False
    is_former: bool = False
    find_rights: Callable[[str], Rights] | None = None
    holder: str = ""
    _elsewhere: dict[str, Principal] = {}

    @property
    def is_anonymous(self) -> bool:
        """True for the anonymous token."""
        return self.accessor == ANONYMOUS_ID

    def in_datacenter(self, name: str) -> Principal:
        """Return the token with its rights to the data of a joined datacenter, by its public name.

        Each call with that name returns the same object.
        """
        if self.find_rights is None:
            return self
        if name not in self._elsewhere:
            rights = self.find_rights(name)
            self._elsewhere[name] = replace(self, rights=rights, find_rights=None, _elsewhere={})
        return self._elsewhere[name]


class Accepted(msgspec.Struct, frozen=True):
    """Facts about a token that outlast it, for the texts of problems; see `AclToken`."""

    accessor: str
    origin: Origin
    expires_ms: int

    def is_expired_login(self, now_ms: int) -> bool:
        """Return whether a login has made it, and its lifetime is over."""
        return bool(self.origin.method) and 0 < self.expires_ms <= now_ms


class _Known(msgspec.Struct):
    """A principal with the rows from which it was made.

    Attributes:
        rows: The settings, the token and its parent, their roles and policies; None if deleted.
        generation: Last generation of the tables in which they were the present rows.
        former: The principal of the former secret; None if the token has none.
    """

    principal: Principal
    rows: _Rows
    generation: int
    former: Principal | None = None


class Principals:
    """Finds the principal of a secret.

    A principal is valid as long as the rows stay that it was made from, and so are the rules of a
    policy. So a change of other rows costs little.

    Args:
        table: Returns the current tables. A restore may replace the object.
        datacenter: The setting `datacenter`. Grants may name this one by it, or by its public name.

    Attributes:
        used: Accessors of the tokens of logins and people that were found by their secret.
        accepted: The last valid tokens that were new here, by the hash of the secret.
    """

    def __init__(self, table: Callable[[], AclTable], datacenter: str) -> None:
        self.used: set[str] = set()
        self.accepted: dict[bytes, Accepted] = {}
        self._find_table = table
        self._datacenter = datacenter
        #: The rules of policies by their text, and other large sets by their rules.
        self._rules = Pool("policies", _POLICIES_BYTES_MAX, _rule_set, _rule_set_bytes)
        #: Only finds and counts the rights that principals keep.
        self._rights = Pool("tokens", 0, _rights, weigh)
        limit = partial(_tokens_bytes_max, self._rules, self._rights)
        self._known: Cache[str, _Known] = Cache("tokens", limit)

    def find(self, secret: str, now_ms: int) -> Principal | None:
        """Return the principal of a secret; None if no token has it, or if the token has expired.

        Args:
            secret: The secret; "" means the anonymous token.
            now_ms: Milliseconds since the Unix epoch.
        """
        return self.with_hash(hash_secret(secret) if secret else _ANONYMOUS_HASH, now_ms)

    def with_hash(self, secret_hash: bytes, now_ms: int) -> Principal | None:
        """Return the principal of a secret by its hash; None as for `find`."""
        table = self._find_table()
        token = table.token_with(secret_hash)
        found = self._principal(table, token, now_ms)
        if token is not None and (token.origin.method or (found and found.is_person)):
            self.used.add(token.accessor)
        if token is None and (token := table.token_formerly_with(secret_hash)):
            found = self._principal(table, token, now_ms, is_former=True)
            return found if found and now_ms < found.expires_ms else None
        return found

    def take_used(self) -> list[str]:
        """Empty `used`, and return its tokens that still exist."""
        used, self.used = self.used, set()
        return [accessor for accessor in used if accessor in self._find_table().tokens]

    def of_accessor(self, accessor: str, now_ms: int) -> Principal | None:
        """Return the principal of a token by its public id; None as for `find`."""
        table = self._find_table()
        return self._principal(table, table.tokens.get(accessor), now_ms)

    def _principal(
        self, table: AclTable, token: AclToken | None, now_ms: int, *, is_former: bool = False
    ) -> Principal | None:
        if token is None or 0 < token.expires_ms <= now_ms:
            return None
        known = self._known.get(token.accessor)
        if known is not None and known.generation == table.generation:
            return known.former if is_former else known.principal
        rows = _rows_of(table, token)
        if known is None or not _are_same(known.rows, rows):
            known = _Known(self._made(table, token, rows), rows, table.generation)
            if token.former:
                end_ms = min(token.former.until_ms, token.expires_ms or token.former.until_ms)
                known.former = replace(
                    known.principal, expires_ms=end_ms, is_former=True, _elsewhere={}
                )
            self._known.put(token.accessor, known, _PRINCIPAL_BYTES + _ROW_BYTES * len(rows))
            self.accepted[token.secret_hash] = Accepted(
                token.accessor, token.origin, token.expires_ms
            )
            if len(self.accepted) > ACCEPTED_MAX:
                del self.accepted[next(iter(self.accepted))]
        known.generation = table.generation
        return known.former if is_former else known.principal

    def _made(self, table: AclTable, token: AclToken, rows: _Rows) -> Principal:
        nodes = (it.datacenter for each in _grants_of(table, token) for it in each.node_identities)
        templates = (it for each in _grants_of(table, token) for it in each.templated_policies)
        return Principal(
            accessor=token.accessor,
            description=token.label,
            holder=token.origin.holder,
            rights=self._rights_of(table, token),
            expires_ms=token.expires_ms,
            changed_index=max(
                table.removed_index if row is None else row.modify_index for row in rows
            ),
            topics=_topics_of(table, token),
            create_index=token.create_index,
            is_dormant=any(isinstance(row, AclToken) and row.dormant for row in rows),
            only_own_sessions=bool(token.origin.parent) and not self._writes_sessions(table, token),
            is_scoped=any(map(_is_scoped, rows)),
            is_node=any(is_valid_in((each,), *self._names()) for each in nodes),
            is_person=is_of_person(token),
            is_owner=any(each.template == SERVICE_OWNER for each in templates),
            find_rights=partial(self._rights_elsewhere, token),
        )

    def _rights_elsewhere(self, token: AclToken, other: str) -> Rights:
        return self._rights_of(self._find_table(), token, other)

    def _writes_sessions(self, table: AclTable, token: AclToken) -> bool:
        policies = filter(None, map(table.policies.get, _policy_ids(table, token)))
        sets = [self._rules[each.rules] for each in policies if self._is_valid(each)]
        return any(each.writes_sessions for each in sets)

    def _rights_of(self, table: AclTable, token: AclToken, other: str = "") -> Rights:
        """Return the rights of a token in the datacenter `other`; "" is this one."""
        own, shared = self._sets_of(table, token, other)
        default = Level.WRITE if table.settings.allow_by_default else Level.DENY
        most = None
        if token.origin.parent:
            parent = table.tokens.get(token.origin.parent)
            most = _NOTHING if parent is None else self._rights_of(table, parent, other)
        return self._rights[own, frozenset(shared), default, most]

    def _sets_of(
        self, table: AclTable, token: AclToken, other: str
    ) -> tuple[frozenset[Rule], list[RuleSet]]:
        """Return the rules of a token: a few for its rights to copy, and sets to share."""
        policies = filter(None, map(table.policies.get, _policy_ids(table, token)))
        texts = sorted({each.rules for each in policies if self._is_valid(each, other)})
        sets = list(map(self._rules.__getitem__, texts))
        own: frozenset[Rule] = frozenset()
        for grants in _grants_of(table, token):
            rules = frozenset(expanded(grants, *self._names(other), is_own=not other))
            if len(rules) > MERGED_RULES_MAX:
                sets.append(self._rules[rules])
            else:
                own |= rules
        sets.sort(key=lambda each: -len(each.rules))
        shared = [each for each in sets[:APART_SETS_MAX] if len(each.rules) > MERGED_RULES_MAX]
        own = own.union(*(each.rules for each in sets[len(shared) :]))
        if len(own) > MERGED_RULES_MAX:
            return frozenset(), [*shared, self._rules[own]]
        return own, shared

    def _names(self, other: str = "") -> tuple[str, ...]:
        return (other,) if other else (self._datacenter, self._find_table().settings.datacenter)

    def _is_valid(self, policy: AclPolicy, other: str = "") -> bool:
        return is_valid_in(policy.datacenters, *self._names(other))

    def rules_of(self, policy: AclPolicy) -> frozenset[Rule]:
        """Return the rules of a policy; none unless it is valid in this datacenter."""
        return self._rules[policy.rules].rules if self._is_valid(policy) else frozenset()


def _rule_set(source: _Source) -> RuleSet:
    try:
        return RuleSet(parse_rules(source) if isinstance(source, str) else source)
    except InvalidRequest:
        return RuleSet(NOTHING_RULES)  # fail closed: the text may have denied something


def _rule_set_bytes(source: _Source, found: RuleSet) -> int:
    """Estimate the memory, since to weigh it would take longer than to parse the rules."""
    names_bytes = sum(map(sys.getsizeof, map(operator.attrgetter("name"), found.rules)))
    tables_bytes = _TABLE_BYTES * (1 + len(found.tables)) + _RULE_BYTES * len(found.rules)
    return sys.getsizeof(source) + tables_bytes + 2 * names_bytes


def _rights(key: _RightsKey) -> Rights:
    own, shared, default, most = key
    found = Rights(own, default, shared)
    return found if most is None else found & most


def _tokens_bytes_max(*pools: Pool[Any, Any]) -> int:
    """Return the limit of the cache of principals, which give way to the values that they keep."""
    excess_bytes = sum(max(each.held_bytes - each.bytes_max, 0) for each in pools)
    return max(_TOKENS_BYTES_MAX() - excess_bytes, 16 * KIB)


def _grants_of(table: AclTable, token: AclToken) -> list[Grants]:
    """Return the grants of a token and of its roles."""
    roles = (table.roles.get(id_) for id_ in token.roles)
    return [token.grants, *(role.grants for role in roles if role is not None)]


def _is_scoped(row: AclSettings | AclToken | AclRole | AclPolicy | None) -> bool:
    """Return whether a row names the datacenters in which it, or a part of it, is valid."""
    if not isinstance(row, AclToken | AclRole):
        return isinstance(row, AclPolicy) and bool(row.datacenters)
    grants = row.grants
    return (
        bool(grants.node_identities)
        or any(each.datacenters for each in grants.service_identities)
        or any(each.datacenters for each in grants.templated_policies)
    )


def _policy_ids(table: AclTable, token: AclToken) -> tuple[str, ...]:
    """Return the ids of all linked policies, with those of roles, without duplicates."""
    return tuple(
        dict.fromkeys(id_ for grants in _grants_of(table, token) for id_ in grants.policies)
    )


def _rows_of(table: AclTable, token: AclToken) -> _Rows:
    """Return the rows from which the principal of a token is made; see `_Known`."""
    parent = table.tokens.get(token.origin.parent)
    return (
        table.settings,
        token,
        *(table.roles.get(id_) for id_ in token.roles),
        *(table.policies.get(id_) for id_ in _policy_ids(table, token)),
        *(() if parent is None else _rows_of(table, parent)),
    )


def _topics_of(table: AclTable, token: AclToken) -> tuple[Topic, ...]:
    """Return the topics of the rows of `_rows_of`, except for the settings."""
    parent = table.tokens.get(token.origin.parent)
    return (
        row_topic("token", token.accessor),
        *(row_topic("role", id_) for id_ in token.roles),
        *(row_topic("policy", id_) for id_ in _policy_ids(table, token)),
        *(() if parent is None else _topics_of(table, parent)),
    )


def _are_same(old: _Rows, new: _Rows) -> bool:
    return len(old) == len(new) and all(map(operator.is_, old, new, strict=True))
