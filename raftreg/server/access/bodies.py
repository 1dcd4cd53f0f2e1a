"""Parses and validates the tokens, policies and roles in request bodies. Pure."""

import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Final

import msgspec

from raftreg.core.access.builtin import TEMPLATES
from raftreg.core.access.records import (
    AclPolicy,
    AclRole,
    AclToken,
    Grants,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
)
from raftreg.core.access.rules import parse_rules
from raftreg.core.access.table import AclTable
from raftreg.core.access.writes import missing
from raftreg.core.results import quoted
from raftreg.durations import format_duration
from raftreg.errors import InvalidRequest, NotFound
from raftreg.schema.fields import Fields

BODY_BYTES_MAX: Final = 512 * 1024
LINKS_MAX: Final = 256
DESCRIPTION_CHARS_MAX: Final = 4096
EXPIRES_S_MIN: Final = 60.0
EXPIRES_S_MAX: Final = 365 * 86_400.0
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\Z", re.IGNORECASE)
_RESERVED: Final = "00000000-0000-0000-0000-0000000000"
#: One slash is allowed, as in Consul, which reserves the prefix `builtin/`.
_POLICY_NAME: Final = re.compile(
    r"(?i)(?!builtin/)(?=.{1,128}\Z)[a-z0-9_-]+(/[a-z0-9_-]*)?\Z", re.A
)
_ROLE_NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,256}\Z")
#: Names of nodes and services may have dots here.
IDENTITY: Final = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.-]{0,254}[A-Za-z0-9_])?\Z")


def token_of(fields: Fields, table: AclTable, accessor: str, secret_hash: bytes) -> AclToken:
    """Read a token without its times.

    Args:
        fields: The body.
        table: Has the linked policies and roles.
        accessor: Id of the token.
        secret_hash: Hash of its secret.

    Raises:
        InvalidRequest: The token is invalid, or links to something that does not exist.
    """
    if fields.text("Rules"):
        raise InvalidRequest("Rules cannot be specified for this token: link to a policy")
    local = fields.boolean("Local")
    return AclToken(
        accessor=accessor,
        secret_hash=secret_hash,
        description=short_text(fields, "Description"),
        grants=_grants(fields, table, "token", local=local),
        roles=_links(fields, "Roles", "role", table),
        local=local,
    )


def policy_of(fields: Fields, policy_id: str) -> AclPolicy:
    """Read a policy, and check its rules. Raises `InvalidRequest` if it is invalid."""
    rules = fields.text("Rules")
    parse_rules(rules, is_new=True)
    return AclPolicy(
        id=policy_id,
        name=_name(fields, "Policy", _POLICY_NAME),
        description=short_text(fields, "Description"),
        rules=rules,
        datacenters=_datacenters(fields),
    )


def role_of(fields: Fields, table: AclTable, role_id: str) -> AclRole:
    """Read a role.

    Raises:
        InvalidRequest: The role is invalid, or links to something that does not exist.
    """
    return AclRole(
        id=role_id,
        name=_name(fields, "Role", _ROLE_NAME),
        description=short_text(fields, "Description"),
        grants=_grants(fields, table, "role", local=False),
    )


def template_of(fields: Fields, template: str) -> TemplatedPolicy:
    """Read the variables of a template.

    Args:
        fields: An object with a field `Name`.
        template: Name of the template.

    Raises:
        InvalidRequest: The template is unknown, or its variable is missing or invalid.
    """
    if template not in TEMPLATES:
        known = ", ".join(TEMPLATES)
        raise InvalidRequest(f"unknown templated policy {quoted(template)}: there are {known}")
    name = fields.text("Name")
    if has_variable(template) and not IDENTITY.match(name):
        raise InvalidRequest(f"templated policy {quoted(template)} needs the name of its object")
    return TemplatedPolicy(template, name if has_variable(template) else "")


def has_variable(template: str) -> bool:
    """Return whether a template is for a named object."""
    return any("${name}" in rule.name for rule in TEMPLATES[template])


def no_variable(template: str) -> str:
    """Return the error text for a name with a template that is not for a named object."""
    return f"no name limits the templated policy {quoted(template)}: leave it out, or use a policy"


def is_uuid(text: str) -> bool:
    """Return whether a text is a UUID, with hyphens."""
    return _UUID.match(text) is not None


def uuid_of(text: str, what: str) -> str:
    """Check an id that a client has chosen.

    Raises:
        InvalidRequest: It is no UUID, or a reserved one.
    """
    if not is_uuid(text):
        raise InvalidRequest(f"Invalid Token: {what} is not a valid UUID")
    if text.startswith(_RESERVED):
        raise InvalidRequest(f"Invalid Token: {what}s with the prefix {_RESERVED!r} are reserved")
    return text.lower()


def not_found(kind: str, id_or_name: str) -> NotFound:
    """Return the error for a token, policy or role that does not exist."""
    return NotFound(missing(kind, id_or_name).message)


def short_text(fields: Fields, name: str, chars_max: int = DESCRIPTION_CHARS_MAX) -> str:
    """Return a text. Raises `InvalidRequest` if it is too long."""
    text = fields.text(name)
    if len(text) > chars_max:
        raise InvalidRequest(f"{name} is longer than {chars_max} characters")
    return text


def _name(fields: Fields, kind: str, pattern: re.Pattern[str]) -> str:
    name = fields.text("Name")
    if not name:
        raise InvalidRequest(f"Invalid {kind}: no Name is set")
    if not pattern.match(name):
        raise InvalidRequest(
            f"Invalid {kind}: invalid Name. Only alphanumeric characters, '-' and '_' are allowed"
        )
    return name


def _datacenters(fields: Fields) -> tuple[str, ...]:
    found = fields.texts("Datacenters")
    if len(found) > LINKS_MAX or any(len(name) > 128 for name in found):
        raise InvalidRequest("Invalid Datacenters: too many, or too long names")
    return found


def _items(fields: Fields, name: str) -> Iterable[Fields]:
    """Return the objects in a list of limited length."""
    items = fields.items(name)
    if len(items) > LINKS_MAX:
        raise InvalidRequest(f"{name} has {len(items)} items, at most {LINKS_MAX} are allowed")
    return [Fields(item, name) for item in items]


def _grants(fields: Fields, table: AclTable, owner: str, *, local: bool) -> Grants:
    """Read policies, identities and templated policies of a token or role (`owner`)."""
    return Grants(
        policies=_links(fields, "Policies", "policy", table),
        service_identities=_unique(
            _service_identity(item, owner, local=local)
            for item in _items(fields, "ServiceIdentities")
        ),
        node_identities=_unique(
            _node_identity(item, owner) for item in _items(fields, "NodeIdentities")
        ),
        templated_policies=_unique(
            _templated_policy(item) for item in _items(fields, "TemplatedPolicies")
        ),
    )


def _unique(found: Iterable[Any]) -> tuple[Any, ...]:
    return tuple(dict.fromkeys(found))


def _links(fields: Fields, name: str, kind: str, table: AclTable) -> tuple[str, ...]:
    """Return the ids of linked policies or roles, which clients name by id or name."""
    rows: Mapping[str, AclPolicy | AclRole] = table.policies if kind == "policy" else table.roles
    find = table.policy_named if kind == "policy" else table.role_named
    found = []
    for item in _items(fields, name):
        row_id, row_name = item.text("ID"), item.text("Name")
        row = rows.get(row_id) if row_id else find(row_name)
        if row is None:
            by = "id" if row_id else "name"
            raise InvalidRequest(f"No such ACL {kind} with {by} {quoted(row_id or row_name)}")
        found.append(row.id)
    return _unique(found)


def _service_identity(fields: Fields, owner: str, *, local: bool) -> ServiceIdentity:
    name, datacenters = fields.text("ServiceName"), _datacenters(fields)
    if not name:
        raise InvalidRequest(f"Service identity is missing the service name field on this {owner}")
    if not IDENTITY.match(name):
        raise InvalidRequest(
            f"Service identity {quoted(name)} has an invalid name. Only alphanumeric characters, "
            "'-' and '_' are allowed"
        )
    if local and datacenters:
        raise InvalidRequest(
            f"Service identity {quoted(name)} cannot specify a list of datacenters on a local token"
        )
    return ServiceIdentity(name, datacenters)


def _node_identity(fields: Fields, owner: str) -> NodeIdentity:
    name, datacenter = fields.text("NodeName"), fields.text("Datacenter")
    if not name:
        raise InvalidRequest(f"Node identity is missing the node name field on this {owner}")
    if not IDENTITY.match(name):
        raise InvalidRequest(
            "Node identity has an invalid name. Only alphanumeric characters, '-' and '_' are "
            "allowed"
        )
    if not datacenter:
        raise InvalidRequest(f"Node identity is missing the datacenter field on this {owner}")
    return NodeIdentity(name, datacenter[:128])


def _templated_policy(fields: Fields) -> TemplatedPolicy:
    variables = fields.fields("TemplateVariables") or Fields({})
    found = template_of(variables, fields.text("TemplateName"))
    if variables.text("Name") != found.variable:
        raise InvalidRequest(no_variable(found.template))
    return msgspec.structs.replace(found, datacenters=_datacenters(fields))


def expires_ms_of(fields: Fields, now_ms: int) -> int:
    """Return the time at which a new token expires, in milliseconds; 0: never.

    Raises:
        InvalidRequest: It is too near or too far.
    """
    time, ttl_s = fields.text("ExpirationTime"), fields.duration_s("ExpirationTTL")
    if time and ttl_s:
        raise InvalidRequest("Token Expiration TTL and Expiration Time cannot both be set")
    if not time and not ttl_s:
        return 0
    expires_ms = now_ms + round(ttl_s * 1000) if ttl_s else time_ms_of(time)
    left_s = (expires_ms - now_ms) / 1000
    if left_s < 0:
        raise InvalidRequest("ExpirationTime cannot be before CreateTime")
    for wrong, bound, limit_s in (
        (left_s < EXPIRES_S_MIN, "less", EXPIRES_S_MIN),
        (left_s > EXPIRES_S_MAX, "more", EXPIRES_S_MAX),
    ):
        if wrong:
            raise InvalidRequest(
                f"ExpirationTime cannot be {bound} than {format_duration(limit_s)} in the future "
                f"(was {format_duration(left_s)})"
            )
    return expires_ms


def time_ms_of(text: str) -> int:
    """Parse a time as in RFC 3339; return milliseconds since the Unix epoch.

    Raises:
        InvalidRequest: It is malformed, or has no time zone.
    """
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        moment = None
    if moment is None or moment.tzinfo is None:
        raise InvalidRequest(
            f"Invalid ExpirationTime {quoted(text[:64])}: write it as 2030-01-02T03:04:05Z"
        )
    return round(moment.timestamp() * 1000)
