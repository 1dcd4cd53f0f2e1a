"""JSON objects of access control. Pure.

See https://developer.hashicorp.com/consul/api-docs/acl.
"""

import base64
import hashlib
from typing import Final, NotRequired, TypedDict

import msgspec

from raftreg.core.access.records import AclPolicy, AclRole, AclToken, Grants, TemplatedPolicy
from raftreg.core.access.table import AclTable
from raftreg.durations import timestamp
from raftreg.schema.bodies import also_accepts
from raftreg.schema.fields import Duration, Unlisted

#: Stands for a secret in responses. In a request it means "unchanged".
HIDDEN: Final = "<hidden>"
#: Fields that clients send back from responses, without effect.
_OF_RESPONSES = "AuthMethod AuthMethodNamespace CreateTime Legacy Type"


class LinkJson(TypedDict, total=False):
    """A link to a policy or a role. In requests either field is enough."""

    ID: str
    Name: str


class ServiceIdentityJson(TypedDict):
    """Rights of a service, see `raftreg.core.access.records.ServiceIdentity`."""

    ServiceName: str
    Datacenters: NotRequired[list[str] | None]


class NodeIdentityJson(TypedDict):
    """Rights of the agent of a node."""

    NodeName: str
    Datacenter: str


class TemplateVariablesJson(TypedDict, total=False):
    """Values for the variables of a template."""

    Name: str


@also_accepts("TemplateID")
class TemplatedPolicyJson(TypedDict):
    """A policy made from a template."""

    TemplateName: str
    TemplateVariables: NotRequired[TemplateVariablesJson | None]
    Datacenters: NotRequired[list[str] | None]


class GrantsJson(TypedDict, total=False):
    """Rights of a token or a role. Empty lists are left out of responses."""

    Policies: list[LinkJson] | None
    ServiceIdentities: list[ServiceIdentityJson] | None
    NodeIdentities: list[NodeIdentityJson] | None
    TemplatedPolicies: list[TemplatedPolicyJson] | None


class TokenJson(GrantsJson):
    """A token. `SecretID` is `<hidden>` unless the token is new or the caller's own.

    Tokens of logins have an `AuthMethod`, and the `Subject` of their JWT.
    """

    AccessorID: str
    SecretID: NotRequired[str]
    Description: str
    Roles: NotRequired[list[LinkJson]]
    Local: bool
    AuthMethod: NotRequired[str]
    Subject: NotRequired[str]
    ExpirationTime: NotRequired[str]
    CreateTime: str
    Hash: str
    CreateIndex: int
    ModifyIndex: int


class BootstrapJson(TokenJson):
    """The first management token. `ID` is its secret, for Consul's older clients."""

    ID: str


class BootstrapBody(TypedDict, total=False):
    """Body of a bootstrap.

    Attributes:
        BootstrapSecret: Secret of the new token, a UUID; by default a random one.
    """

    BootstrapSecret: str


@also_accepts(f"{_OF_RESPONSES} ID Name Subject")
class TokenBody(GrantsJson, total=False):
    """A token in a request."""

    AccessorID: str
    SecretID: str
    Description: str
    Roles: list[LinkJson] | None
    Local: bool
    ExpirationTTL: Duration
    ExpirationTime: str | None
    # These are read to refuse them.
    AuthMethod: Unlisted[str]
    Rules: Unlisted[str]


class PolicyJson(TypedDict):
    """A policy. Lists do not have its rules."""

    ID: str
    Name: str
    Description: str
    Rules: NotRequired[str]
    Datacenters: NotRequired[list[str] | None]
    Hash: str
    CreateIndex: int
    ModifyIndex: int


@also_accepts(f"{_OF_RESPONSES} Syntax")
class PolicyBody(TypedDict, total=False):
    """A policy in a request."""

    ID: str
    Name: str
    Description: str
    Rules: str
    Datacenters: list[str] | None


class RoleJson(GrantsJson):
    """A role."""

    ID: str
    Name: str
    Description: str
    Hash: str
    CreateIndex: int
    ModifyIndex: int


@also_accepts(_OF_RESPONSES)
class RoleBody(GrantsJson, total=False):
    """A role in a request."""

    ID: str
    Name: str
    Description: str


def token_json(token: AclToken, table: AclTable, secret: str = HIDDEN) -> TokenJson:
    """Return a token. Links to deleted policies and roles are left out."""
    shown: TokenJson = {
        "AccessorID": token.accessor,
        "SecretID": secret,
        "Description": token.description,
        **_grants_json(token.grants, table),  # type: ignore[typeddict-item]
        "Local": token.local,
        "CreateTime": timestamp(token.created_ms),
        "Hash": _hash((token.description, token.grants, token.roles)),
        "CreateIndex": _created(token, table),
        "ModifyIndex": token.modify_index or _created(token, table),
    }
    roles = [table.roles[id_] for id_ in token.roles if id_ in table.roles]
    if roles:
        shown["Roles"] = [{"ID": row.id, "Name": row.name} for row in roles]
    if token.origin.method:
        shown["AuthMethod"], shown["Subject"] = token.origin.method, token.origin.holder
    if token.expires_ms:
        shown["ExpirationTime"] = timestamp(token.expires_ms)
    return shown


def token_stub_json(token: AclToken, table: AclTable) -> TokenJson:
    """Return a token for a list, which has no secrets."""
    shown = token_json(token, table)
    del shown["SecretID"]
    return shown


def policy_json(policy: AclPolicy, table: AclTable) -> PolicyJson:
    """Return a policy."""
    shown = policy_stub_json(policy, table)
    shown["Rules"] = policy.rules
    if not policy.datacenters:
        del shown["Datacenters"]
    return shown


def policy_stub_json(policy: AclPolicy, table: AclTable) -> PolicyJson:
    """Return a policy for a list, which has no rules."""
    return {
        "ID": policy.id,
        "Name": policy.name,
        "Description": policy.description,
        "Datacenters": list(policy.datacenters) or None,
        "Hash": _hash((policy.name, policy.description, policy.rules, policy.datacenters)),
        "CreateIndex": _created(policy, table),
        "ModifyIndex": policy.modify_index or _created(policy, table),
    }


def role_json(role: AclRole, table: AclTable) -> RoleJson:
    """Return a role. Links to deleted policies are left out."""
    return {
        "ID": role.id,
        "Name": role.name,
        "Description": role.description,
        **_grants_json(role.grants, table),
        "Hash": _hash((role.name, role.description, role.grants)),
        "CreateIndex": _created(role, table),
        "ModifyIndex": role.modify_index or _created(role, table),
    }


def _grants_json(grants: Grants, table: AclTable) -> GrantsJson:
    """Return the lists that are not empty."""
    policies = [table.policies[id_] for id_ in grants.policies if id_ in table.policies]
    lists: GrantsJson = {
        "Policies": [{"ID": row.id, "Name": row.name} for row in policies],
        "ServiceIdentities": [
            {"ServiceName": each.name, "Datacenters": list(each.datacenters)}
            if each.datacenters
            else {"ServiceName": each.name}
            for each in grants.service_identities
        ],
        "NodeIdentities": [
            {"NodeName": each.name, "Datacenter": each.datacenter}
            for each in grants.node_identities
        ],
        "TemplatedPolicies": [_templated_json(each) for each in grants.templated_policies],
    }
    return {name: value for name, value in lists.items() if value}  # type: ignore[return-value]


def _templated_json(templated: TemplatedPolicy) -> TemplatedPolicyJson:
    shown: TemplatedPolicyJson = {"TemplateName": templated.template}
    if templated.variable:
        shown["TemplateVariables"] = {"Name": templated.variable}
    if templated.datacenters:
        shown["Datacenters"] = list(templated.datacenters)
    return shown


def _created(row: AclToken | AclPolicy | AclRole, table: AclTable) -> int:
    """Return the CreateIndex of a row. Fixed rows exist since access control was turned on."""
    return row.create_index or table.settings.create_index


def _hash(content: object) -> str:
    """Return a hash of what an update can change. Clients compare it with that of another row."""
    digest = hashlib.sha256(msgspec.msgpack.encode(content)).digest()
    return base64.b64encode(digest).decode()
