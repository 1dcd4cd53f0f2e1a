"""Limit for the rules of one token. Every server and agent parses them in one piece."""

from collections.abc import Iterator, Mapping
from typing import Final

from raftreg.core.access.commands import AclPolicySet, AclRoleSet, AclTokenSet
from raftreg.core.access.records import AclPolicy, AclRole, AclToken
from raftreg.core.access.table import AclTable
from raftreg.core.limits.row_limits import over_limit
from raftreg.core.results import Refused

#: Of all policies of a token, with those of its roles.
TOKEN_RULES_CHARS_MAX: Final = 512 * 1024


def rules_refusal(
    acl: AclTable, command: AclTokenSet | AclRoleSet | AclPolicySet
) -> Refused | None:
    """Refuse a write by which the rules of some token would grow beyond their limit."""
    for before, after in _sizes(acl, command):
        if after > max(before, TOKEN_RULES_CHARS_MAX):
            return over_limit("characters in the policies of a token", after, TOKEN_RULES_CHARS_MAX)
    return None


def _sizes(
    acl: AclTable, command: AclTokenSet | AclRoleSet | AclPolicySet
) -> Iterator[tuple[int, int]]:
    """Yield the size of the rules of each token that a write concerns, before and after it."""
    roles, policies = acl.roles, acl.policies
    if isinstance(command, AclTokenSet):
        old = acl.tokens.get(command.token.accessor)
        yield (
            0 if old is None else _size(old, roles, policies),
            _size(command.token, roles, policies),
        )
        return
    if isinstance(command, AclRoleSet):
        roles, row_id = roles | {command.role.id: command.role}, command.role.id
    else:
        policies, row_id = policies | {command.policy.id: command.policy}, command.policy.id
    if sum(len(row.rules) for row in policies.values()) <= TOKEN_RULES_CHARS_MAX:
        return
    linked = {row_id, *(role.id for role in roles.values() if row_id in role.grants.policies)}
    concerned = {
        (token.grants.policies, token.roles): token
        for token in acl.tokens.values()
        if row_id in token.grants.policies or not linked.isdisjoint(token.roles)
    }
    for token in concerned.values():
        yield _size(token, acl.roles, acl.policies), _size(token, roles, policies)


def _size(token: AclToken, roles: Mapping[str, AclRole], policies: Mapping[str, AclPolicy]) -> int:
    grants = (token.grants, *(roles[each].grants for each in token.roles if each in roles))
    ids = {policy_id for each in grants for policy_id in each.policies}
    return sum(len(policies[each].rules) for each in ids if each in policies)
