"""Parses and validates the tokens, policies and roles in request bodies. Pure."""

import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Final

import msgspec

from raftreg.core.access.builtin import SERVICE_OWNER, TEMPLATES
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
from raftreg.http.access.terraform import UNKNOWN_VALUE
from raftreg.model import SERVER_SERVICE
from raftreg.schema.fields import seconds
from raftreg.server.access.json import (
    GrantsJson,
    LinkJson,
    NodeIdentityJson,
    PolicyBody,
    RoleBody,
    ServiceIdentityJson,
    TemplatedPolicyJson,
    TokenBody,
)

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


def token_of(body: TokenBody, table: AclTable, accessor: str, secret_hash: bytes) -> AclToken:
    """Read a token without its times.

    Args:
        body: The body.
        table: Has the linked policies and roles.
        accessor: Id of the token.
        secret_hash: Hash of its secret.

    Raises:
        InvalidRequest: The token is invalid, or links to something that does not exist.
    """
    if body.get("Rules", ""):
        raise InvalidRequest("Rules cannot be specified for this token: link to a policy")
    local = body.get("Local", False)
    return AclToken(
        accessor=accessor,
        secret_hash=secret_hash,
        description=short_text(body, "Description"),
        grants=_grants(body, table, "token", local=local),
        roles=_links(_items(body, "Roles"), "role", table),
        local=local,
    )


def policy_of(body: PolicyBody, policy_id: str) -> AclPolicy:
    """Read a policy, and check its rules. Raises `InvalidRequest` if it is invalid."""
    rules = body.get("Rules", "")
    parse_rules(rules, is_new=True)
    return AclPolicy(
        id=policy_id,
        name=_name(body, "Policy", _POLICY_NAME),
        description=short_text(body, "Description"),
        rules=rules,
        datacenters=_datacenters(body),
    )


def role_of(body: RoleBody, table: AclTable, role_id: str) -> AclRole:
    """Read a role.

    Raises:
        InvalidRequest: The role is invalid, or links to something that does not exist.
    """
    return AclRole(
        id=role_id,
        name=_name(body, "Role", _ROLE_NAME),
        description=short_text(body, "Description"),
        grants=_grants(body, table, "role", local=False),
    )


def template_of(template: str, name: str) -> TemplatedPolicy:
    """Return a template with the `name` of its object, which is dropped if it has no variable.

    Raises:
        InvalidRequest: The template is unknown, or its variable is missing or invalid.
    """
    if template not in TEMPLATES:
        known = ", ".join(TEMPLATES)
        raise InvalidRequest(f"unknown templated policy {quoted(template)}: there are {known}")
    is_foreign = name.lower() == SERVER_SERVICE or name.lower().endswith("-sidecar-proxy")
    if template == SERVICE_OWNER and (is_foreign or not IDENTITY.match(name)):
        raise InvalidRequest(
            f"{quoted(name)} can have no owner: name one service, without * or /, which is no "
            f"sidecar and not {SERVER_SERVICE}"
        )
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
    if text.upper() == UNKNOWN_VALUE:
        raise InvalidRequest(f"Invalid Token: {what} is the placeholder of a hidden secret")
    if text.startswith(_RESERVED):
        raise InvalidRequest(f"Invalid Token: {what}s with the prefix {_RESERVED!r} are reserved")
    return text.lower()


def not_found(kind: str, id_or_name: str) -> NotFound:
    """Return the error for a token, policy or role that does not exist."""
    return NotFound(missing(kind, id_or_name).message)


def short_text(body: Mapping[str, Any], name: str, chars_max: int = DESCRIPTION_CHARS_MAX) -> str:
    """Return a text. Raises `InvalidRequest` if it is too long."""
    text: str = body.get(name, "")
    if len(text) > chars_max:
        raise InvalidRequest(f"{name} is longer than {chars_max} characters")
    return text


def _name(body: PolicyBody | RoleBody, kind: str, pattern: re.Pattern[str]) -> str:
    name = body.get("Name", "")
    if not name:
        raise InvalidRequest(f"Invalid {kind}: no Name is set")
    if not pattern.match(name):
        raise InvalidRequest(
            f"Invalid {kind}: invalid Name. Only alphanumeric characters, '-' and '_' are allowed"
        )
    return name


def _datacenters(body: PolicyBody | ServiceIdentityJson | TemplatedPolicyJson) -> tuple[str, ...]:
    found = tuple(body.get("Datacenters") or ())
    if len(found) > LINKS_MAX or any(len(name) > 128 for name in found):
        raise InvalidRequest("Invalid Datacenters: too many, or too long names")
    return found


def _items(body: Mapping[str, Any], name: str) -> list[Any]:
    """Return the items of a field. Raises `InvalidRequest` if there are too many."""
    items: list[Any] = body.get(name, [])
    if len(items) > LINKS_MAX:
        raise InvalidRequest(f"{name} has {len(items)} items, at most {LINKS_MAX} are allowed")
    return items


def _grants(body: GrantsJson, table: AclTable, owner: str, *, local: bool) -> Grants:
    """Read policies, identities and templated policies of a token or role (`owner`)."""
    return Grants(
        policies=_links(_items(body, "Policies"), "policy", table),
        service_identities=_unique(
            _service_identity(item, owner, local=local)
            for item in _items(body, "ServiceIdentities")
        ),
        node_identities=_unique(
            _node_identity(item, owner) for item in _items(body, "NodeIdentities")
        ),
        templated_policies=_unique(
            _templated_policy(item) for item in _items(body, "TemplatedPolicies")
        ),
    )


def _unique(found: Iterable[Any]) -> tuple[Any, ...]:
    return tuple(dict.fromkeys(found))


def _links(links: list[LinkJson], kind: str, table: AclTable) -> tuple[str, ...]:
    """Return the ids of linked policies or roles, which clients name by id or name."""
    rows: Mapping[str, AclPolicy | AclRole] = table.policies if kind == "policy" else table.roles
    find = table.policy_named if kind == "policy" else table.role_named
    found = []
    for item in links:
        row_id, row_name = item.get("ID", ""), item.get("Name", "")
        row = rows.get(row_id) if row_id else find(row_name)
        if row is None:
            by = "id" if row_id else "name"
            raise InvalidRequest(f"No such ACL {kind} with {by} {quoted(row_id or row_name)}")
        found.append(row.id)
    return _unique(found)


def _service_identity(body: ServiceIdentityJson, owner: str, *, local: bool) -> ServiceIdentity:
    name, datacenters = body["ServiceName"], _datacenters(body)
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


def _node_identity(body: NodeIdentityJson, owner: str) -> NodeIdentity:
    name, datacenter = body["NodeName"], body["Datacenter"]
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


def _templated_policy(body: TemplatedPolicyJson) -> TemplatedPolicy:
    name = (body.get("TemplateVariables") or {}).get("Name", "")
    found = template_of(body["TemplateName"], name)
    if name != found.variable:
        raise InvalidRequest(no_variable(found.template))
    return msgspec.structs.replace(found, datacenters=_datacenters(body))


def expires_ms_of(body: TokenBody, now_ms: int) -> int:
    """Return the time at which a new token expires, in milliseconds; 0: never.

    Raises:
        InvalidRequest: It is too near or too far.
    """
    time, ttl_s = body.get("ExpirationTime") or "", seconds(body.get("ExpirationTTL"))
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
