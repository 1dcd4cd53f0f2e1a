"""The rights of an invited person: from a request to the invitation, and back to words. Pure."""

import math
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from raftreg.core.access.builtin import AUDITOR, SERVICE_OWNER
from raftreg.core.access.commands import AclTokenSet
from raftreg.core.access.host_tokens import person_accessor, person_admit
from raftreg.core.access.invitations import Invitation, PersonTerms
from raftreg.core.access.records import MANAGEMENT_ID, READ_ONLY_ID, AclToken, Grants
from raftreg.core.access.rule_limits import rules_refusal
from raftreg.core.access.table import AclTable
from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest
from raftreg.schema.access.joining import InvitationJson, InviteBody
from raftreg.server.access.bodies import template_of

_WORDS: Final = {
    MANAGEMENT_ID: "admin",
    READ_ONLY_ID: "read-only",
    SERVICE_OWNER: "owner of",
    AUDITOR: "auditor",
}


def with_rights(row: Invitation, body: InviteBody, table: AclTable) -> Invitation:
    """Return an invitation with the rights and the lifetime that a request names for its token.

    Raises:
        InvalidRequest: A role is unknown or too large, or a service can have no owner.
    """
    templates = [template_of(SERVICE_OWNER, name) for name in sorted(set(body.owner_of))]
    templates += [template_of(AUDITOR, "")] * body.auditor
    roles = set()
    for name in body.roles:
        if (role := table.role_named(name)) is None:
            raise InvalidRequest(f"no role {quoted(name)}: `raftreg acl role list` shows the roles")
        roles.add(role.id)
    grants = Grants(policies=(READ_ONLY_ID,) * body.read_only, templated_policies=tuple(templates))
    terms = PersonTerms(
        grants=grants if templates or roles else None,
        roles=tuple(sorted(roles)),
        ttl_ms=math.ceil(body.token_ttl_s * 1000),
    )
    row = replace(row, person=terms)
    if refused := rules_refusal(table, AclTokenSet(token=person_admit(row, "", 0).token)):
        raise InvalidRequest(refused.message)
    return row


def with_token(
    shown: InvitationJson, row: Invitation, table: AclTable, cluster_time_ms: int
) -> InvitationJson:
    """Add the facts of a person's token to an invitation; without a token, those of the terms."""
    if not row.user:
        return shown
    token = table.tokens.get(person_accessor(row.id))
    if token is not None and row.person.used_ms is not None:
        shown = replace(shown, unused_s=max(cluster_time_ms - row.person.used_ms, 0) // 1000)
    rights = tuple(_rights(token or person_admit(row, "", 0).token, table))
    return replace(shown, rights=rights, token_expires=token.expires_ms / 1000 if token else 0.0)


def _rights(token: AclToken, table: AclTable) -> Iterator[str]:
    """Yield the rights of a token in words. Links to deleted policies and roles are left out."""
    grants = token.grants
    for policy in filter(None, map(table.policies.get, grants.policies)):
        yield _WORDS.get(policy.id, f"policy {policy.name}")
    for each in grants.templated_policies:
        yield f"{_WORDS.get(each.template, each.template)} {each.variable}".rstrip()
    yield from (f"role {role.name}" for role in filter(None, map(table.roles.get, token.roles)))
    yield from (f"service {each.name}" for each in grants.service_identities)
    yield from (f"node {each.name}" for each in grants.node_identities)
