"""Kinds of objects that `raftreg bridge import` copies, as raftreg's records. Pure.

JSON of both registries is read by the functions that servers use for requests, so an object that
raftreg would refuse is found before anything is written, and equal objects are equal records.
"""

import enum
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from raftreg.core.access.builtin import FIXED_POLICIES
from raftreg.core.access.commands import AclPolicySet, AclRoleSet, AclTokenSet
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    AclPolicy,
    AclRole,
    AclToken,
    Grants,
    hash_secret,
)
from raftreg.core.commands import Command, ConfigSet, QuerySet
from raftreg.core.config.entries import KINDS
from raftreg.core.config.entry_history import SECRETS
from raftreg.core.config.intentions import normalised
from raftreg.core.login.records import AuthMethod, AuthMethodSet, BindingRule, BindingRuleSet
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.model import ConfigEntry, PreparedQuery
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.config.body import config_entry
from raftreg.server.access.bodies import (
    expires_ms_of,
    is_uuid,
    policy_of,
    role_of,
    time_ms_of,
    token_of,
)
from raftreg.server.access.json import HIDDEN, PolicyBody, RoleBody, TokenBody
from raftreg.server.login.json import (
    AuthMethodJson,
    BindingRuleJson,
    checked_rule,
    method_of,
    rule_of,
)
from raftreg.server.prepared_queries.json import QueryBody, query_of

Row = dict[str, Any]
Record = AclPolicy | AclRole | AclToken | AuthMethod | BindingRule | ConfigEntry | PreparedQuery
#: Fields of links, which name objects by id and name. Ids may differ between the registries.
_LINKS: Final = ("Policies", "Roles")
#: Stands for a token that a response does not show.
_SOME_TOKEN: Final = "token"
_INDEXES: Final = {"create_index": 0, "modify_index": 0}


class Kind(enum.Enum):
    """Kind of an object; the value is its name in reports. Links refer to earlier kinds."""

    POLICY = "policy"
    ROLE = "role"
    METHOD = "auth-method"
    RULE = "binding-rule"
    TOKEN = "token"
    ENTRY = "entry"
    QUERY = "query"


def id_of(kind: Kind, row: Row) -> str:
    """Return the id of an object; for configuration entries, kind and name."""
    if kind is Kind.ENTRY:
        return f"{row['Kind']}/{row['Name']}"
    return str(row[{Kind.TOKEN: "AccessorID", Kind.METHOD: "Name"}.get(kind, "ID")]).lower()


def record_of(kind: Kind, row: Row, state: State) -> Record:
    """Convert an object of Consul.

    Args:
        kind: Its kind.
        row: Its JSON. A token has its secret.
        state: Has the policies and roles that it links to.

    Raises:
        InvalidRequest: raftreg can't have this object. The text says what to do.
    """
    return _READERS[kind](row, state)


def stored(kind: Kind, row: Row, state: State) -> Record:
    """Convert an object of raftreg, with its ModifyIndex. A token may have its secret."""
    index = {"modify_index": int(row["ModifyIndex"])}
    if kind is Kind.TOKEN:
        accessor = row["AccessorID"]
        secret = hash_secret(row.get("SecretID") or accessor)
        token = token_of(_read(TokenBody, linked_by_name(row)), state.acl, accessor, secret)
        time = row.get("ExpirationTime")
        return msgspec.structs.replace(token, expires_ms=time_ms_of(time) if time else 0, **index)
    if kind is Kind.ENTRY:
        body = {name: value for name, value in row.items() if name not in _OF_RESPONSES}
        return normalised(ConfigEntry(kind=row["Kind"], name=row["Name"], body=body, **index))
    if kind is Kind.QUERY:
        row = {**row, "Token": _SOME_TOKEN if row["Token"] else ""}
        return msgspec.structs.replace(query_of(_read(QueryBody, row), row["ID"]), **index)
    if kind is Kind.RULE:  # its method may no longer map its claims
        return msgspec.structs.replace(rule_of(_read(BindingRuleJson, row), row["ID"]), **index)
    if kind is Kind.POLICY:  # stored rules may be invalid for a new policy
        policy = _policy({**row, "Rules": ""}, state)
        return msgspec.structs.replace(policy, rules=row.get("Rules", ""), **index)
    return msgspec.structs.replace(record_of(kind, row, state), **index)


def put(state: State, record: Record) -> None:
    """Add an existing object to a state, without a check."""
    match record:
        case AclPolicy():
            state.acl.put_policy(record)
        case AclRole():
            state.acl.put_role(record)
        case AclToken():
            state.acl.put_token(record)
        case AuthMethod():
            state.logins.put_method(record)
        case BindingRule():
            state.logins.put_rule(record)
        case ConfigEntry():
            state.config[record.kind, record.name] = record
        case PreparedQuery():
            state.queries.put(record)


def present(state: State, record: Record) -> Record | None:
    """Return the object that a record would replace: with its id, or else its name or secret."""
    match record:
        case AclPolicy():
            return state.acl.policies.get(record.id) or state.acl.policy_named(record.name)
        case AclRole():
            return state.acl.roles.get(record.id) or state.acl.role_named(record.name)
        case AclToken():
            known = state.acl.tokens.get(record.accessor)
            return known or state.acl.token_with(record.secret_hash)
        case AuthMethod():
            return state.logins.method(record.name)
        case BindingRule():
            return state.logins.rules.get(record.id)
        case ConfigEntry():
            return state.config.get((record.kind, state.config.spelling(record.kind, record.name)))
        case PreparedQuery():
            named = state.queries.rows.get(state.queries.holder(record) or "")
            return state.queries.rows.get(record.id) or named


def with_id_of(record: Record, old: Record) -> Record:
    """Return a record with the id of the object that it replaces."""
    if isinstance(record, ConfigEntry | AuthMethod):
        return msgspec.structs.replace(record, name=key_of(old))
    if not isinstance(record, AclToken):
        return msgspec.structs.replace(record, id=key_of(old))
    if record.accessor == key_of(old) or not isinstance(old, AclToken):
        return record
    # Another token with this secret was created by hand, so its description differs.
    return msgspec.structs.replace(record, accessor=old.accessor, description=old.description)


def key_of(record: Record) -> str:
    """Return the id under which requests name an object; for configuration entries, the name."""
    match record:
        case AclToken():
            return record.accessor
        case ConfigEntry() | AuthMethod():
            return record.name
        case _:
            return record.id


def command(record: Record, *, update: bool) -> Command:
    """Return the command by which servers write a record."""
    match record:
        case AclPolicy():
            return AclPolicySet(policy=record, update=update)
        case AclRole():
            return AclRoleSet(role=record, update=update)
        case AclToken():
            return AclTokenSet(token=record, update=update)
        case AuthMethod():
            return AuthMethodSet(method=record)
        case BindingRule():
            return BindingRuleSet(rule=record, update=update)
        case ConfigEntry():
            return ConfigSet(entry=record)
        case PreparedQuery():
            return QuerySet(query=record, update=update)


def content(record: Record) -> Any:
    """Return what the owner of an object has written; equal objects have equal content."""
    match record:
        case AclToken():
            return msgspec.structs.replace(
                record,
                **_INDEXES,
                secret_hash=b"",
                created_ms=0,
                grants=_sorted(record.grants),
                roles=tuple(sorted(record.roles)),
            )
        case AclRole():
            return msgspec.structs.replace(record, **_INDEXES, grants=_sorted(record.grants))
        case PreparedQuery():
            token = _SOME_TOKEN if record.token else ""
            return msgspec.structs.replace(record, **_INDEXES, token=token)
        case ConfigEntry():
            hidden = dict.fromkeys(SECRETS.get(record.kind, ()), "hidden")
            body = {name: value for name, value in record.body.items() if value != {}}
            return {**body, **{name: text for name, text in hidden.items() if name in body}}
        case AuthMethod():
            return msgspec.structs.replace(record, **_INDEXES, revision=0)
        case AclPolicy() | BindingRule():
            return msgspec.structs.replace(record, **_INDEXES)


def is_untouched(record: Record) -> bool:
    """Return whether an object exists in every registry, and has never been given any rights."""
    return (
        isinstance(record, AclToken)
        and record.accessor == ANONYMOUS_ID
        and record.grants == Grants()
        and not record.roles
    )


def is_fixed(kind: Kind, row: Row) -> bool:
    """Return whether an object is a policy that comes with both registries."""
    return kind is Kind.POLICY and row["ID"] in FIXED_POLICIES


def can_be_deleted(kind: Kind, row: Row) -> bool:
    """Return False for policies that come with a registry, and for the anonymous token."""
    return not is_fixed(kind, row) and row.get("AccessorID") != ANONYMOUS_ID


def linked_by_name(row: Row) -> Row:
    """Return a role or token that names its policies and roles, but not their ids."""
    links = {name: [{"Name": link["Name"]} for link in row.get(name) or ()] for name in _LINKS}
    return {**row, **{name: found for name, found in links.items() if found}}


# -- objects of Consul -----------------------------------------------------------------------------

_OF_RESPONSES: Final = frozenset({"Kind", "Name", "CreateIndex", "ModifyIndex"})


def _read[Body](kind: type[Body], row: Row) -> Body:
    """Convert an object of a response, which has more fields than a request."""
    return convert(kind, row, Rules.PARTIAL)


def _policy(row: Row, state: State) -> AclPolicy:
    del state
    return policy_of(_read(PolicyBody, row), id_of(Kind.POLICY, row))


def _role(row: Row, state: State) -> AclRole:
    return role_of(_read(RoleBody, linked_by_name(row)), state.acl, id_of(Kind.ROLE, row))


def _token(row: Row, state: State) -> AclToken:
    accessor, secret = id_of(Kind.TOKEN, row), row.get("SecretID", "")
    if method := row.get("AuthMethod"):
        raise InvalidRequest(
            f"a login with the auth method {method!r} created it: its program must log in again"
        )
    if row.get("Legacy") or row.get("Rules"):
        raise InvalidRequest(
            "it has rules of its own, as before Consul 1.4: put them into a policy, and run "
            f"`consul acl token update -id {accessor} -upgrade-legacy -policy-name NAME`"
        )
    if accessor != ANONYMOUS_ID and not is_uuid(secret):
        known = "Consul does not show its secret" if secret == HIDDEN else "its secret is no UUID"
        raise InvalidRequest(f"{known}: create a new token for its programs")
    body = _read(TokenBody, linked_by_name(row))
    token = token_of(body, state.acl, accessor, hash_secret(secret))
    return msgspec.structs.replace(token, expires_ms=expires_ms_of(body, state.time_ms))


def _entry(row: Row, state: State) -> ConfigEntry:
    del state
    if row["Kind"] not in KINDS:
        raise InvalidRequest("raftreg has no entries of this kind")
    return normalised(config_entry(row))


def _query(row: Row, state: State) -> PreparedQuery:
    del state
    if row.get("Session"):
        raise InvalidRequest("it ends with its session in Consul: its program creates it again")
    return query_of(_read(QueryBody, row), id_of(Kind.QUERY, row))


_READERS: Final[Mapping[Kind, Callable[[Row, State], Record]]] = {
    Kind.POLICY: _policy,
    Kind.ROLE: _role,
    Kind.METHOD: lambda row, _: method_of(_read(AuthMethodJson, row)),
    Kind.RULE: lambda row, state: checked_rule(
        rule_of(_read(BindingRuleJson, row), row["ID"]), state.logins
    ),
    Kind.TOKEN: _token,
    Kind.ENTRY: _entry,
    Kind.QUERY: _query,
}


def _sorted(grants: Grants) -> Grants:
    """Return grants in an order that does not depend on that of the request."""
    lists = {name: getattr(grants, name) for name in grants.__struct_fields__}
    return Grants(**{name: tuple(sorted(rows, key=repr)) for name, rows in lists.items()})
