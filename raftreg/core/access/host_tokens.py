"""Tokens of the hosts that `raftreg init` and `raftreg join` set up, and of their users.

Their accessors follow from the name of the host. So the table of tokens tells which names are
taken, also while a host is stopped and not in the catalog.
"""

import hashlib
import re
from collections.abc import Iterator, Sequence
from typing import Final

from raftreg.core.access.builtin import APP_KEYS, HOST, HOST_LOOKUP, HOST_SESSIONS, SERVICE_KEYS
from raftreg.core.access.invitations import HostAdmit, Invitation, PersonAdmit
from raftreg.core.access.records import (
    MANAGEMENT_ID,
    READ_ONLY_ID,
    AclPolicy,
    AclToken,
    Grants,
    Origin,
    ServiceIdentity,
    TemplatedPolicy,
    hash_secret,
)
from raftreg.core.access.rights import Level, Resource, Rule
from raftreg.core.access.rules_text import rules_text
from raftreg.core.changes import fold
from raftreg.model import SERVER_SERVICE

POLICY_NAME: Final = "joined-hosts"
_FOR_SERVICES: Final = "Services that invited hosts may register"
_FOR_KEYS: Final = "Keys that invited hosts may use"
_NARROW_NAME: Final = re.compile(rf"{POLICY_NAME}-[0-9a-f]{{8}}(-keys)?")
#: Start of the description of the token for requests that have none.
LOOKUPS_ON: Final = "look-ups on "


def accessors_of(node: str) -> tuple[str, str]:
    """Return the accessors of a host's own token and of its token for look-ups."""
    return _id_of(f"host {fold(node)}"), _id_of(f"look-ups {fold(node)}")


def host_of(token: AclToken) -> str:
    """Return the joined host whose own token this is; "" for others, and for those of servers."""
    if MANAGEMENT_ID in token.grants.policies:
        return ""
    # Stored tokens from before feature level 3 have no holder.
    names = (each.variable for each in token.grants.templated_policies if each.template == HOST)
    name = token.origin.holder or next(names, "")
    return name if name and accessors_of(name)[0] == token.accessor else ""


def server_of(token: AclToken) -> str:
    """Return the joined server whose own token this is; "" for others."""
    if MANAGEMENT_ID not in token.grants.policies:
        return ""
    name = token.origin.holder or token.description.removeprefix("server ")  # as in `host_of`
    return name if accessors_of(name)[0] == token.accessor else ""


def grant_accessor(node: str, user: str) -> str:
    """Return the accessor of the token that a host gives to a local user."""
    return _id_of(f"grant {fold(node)} {user}")


def person_accessor(invitation_id: str) -> str:
    """Return the accessor of the token that a person gets by an invitation."""
    return _id_of(f"person {invitation_id}")


def is_of_person(token: AclToken) -> bool:
    """Return whether a person got a token by an invitation."""
    invitation = token.origin.invitation
    return bool(invitation) and token.accessor == person_accessor(invitation)


def policy_ids(services: Sequence[str]) -> tuple[str, str]:
    """Return the ids of the policies for hosts with these services, and for their keys."""
    own = _id_of(f"services {' '.join(sorted(set(services)) or '*')}")
    return own, _id_of(f"keys {own}")


def is_of_narrow_hosts(policy: AclPolicy) -> bool:
    """Return whether an invitation for certain services has made a policy, and has named it."""
    is_described = policy.description in (_FOR_SERVICES, _FOR_KEYS)
    return is_described and _NARROW_NAME.fullmatch(policy.name) is not None


def lookup_secret(secret: str) -> str:
    """Return the secret for the look-ups of a host. It tells nothing about the host's `secret`."""
    return _id_of(f"look-ups of {secret.lower()}")


def host_admit(invitation: Invitation, node: str, secret: str, now_ms: int) -> HostAdmit:
    """Return the command that admits a host.

    Args:
        invitation: The invitation that the host has shown.
        node: Name of the host.
        secret: Secret that the host has chosen for its own token.
        now_ms: Milliseconds since the Unix epoch.
    """
    names = sorted(set(invitation.services)) or ["*"]
    policy = None if invitation.server else _policy(names)
    keys = _keys_policy(policy, names) if policy and invitation.keys else None
    templates = (HOST, HOST_SESSIONS) if keys else (HOST,)
    own, lookup = accessors_of(node)
    return HostAdmit(
        secret_hash=invitation.secret_hash,
        node=node,
        token=AclToken(
            accessor=own,
            secret_hash=hash_secret(secret),
            description=f"{'server' if policy is None else 'host'} {node}",
            grants=Grants(policies=(MANAGEMENT_ID,))
            if policy is None
            else Grants(
                policies=tuple(each.id for each in (policy, keys) if each),
                templated_policies=tuple(TemplatedPolicy(each, node) for each in templates),
            ),
            created_ms=now_ms,
            origin=Origin(holder=node, invitation=invitation.id),
        ),
        lookup_token=AclToken(
            accessor=lookup,
            secret_hash=hash_secret(lookup_secret(secret)),
            description=LOOKUPS_ON + node,
            grants=Grants(templated_policies=(TemplatedPolicy(HOST_LOOKUP, node),)),
            created_ms=now_ms,
        ),
        policy=policy,
        keys_policy=keys,
    )


def person_admit(invitation: Invitation, secret: str, now_ms: int) -> PersonAdmit:
    """Return the command that admits the person of an invitation; see `host_admit`."""
    terms = invitation.person
    everything = Grants(policies=(READ_ONLY_ID if invitation.read_only else MANAGEMENT_ID,))
    token = AclToken(
        accessor=person_accessor(invitation.id),
        secret_hash=hash_secret(secret),
        description=f"person {invitation.user}",
        grants=everything if terms.grants is None else terms.grants,
        roles=terms.roles,
        created_ms=now_ms,
        expires_ms=terms.ttl_ms and now_ms + terms.ttl_ms,
        origin=Origin(holder=invitation.user, invitation=invitation.id),
    )
    return PersonAdmit(secret_hash=invitation.secret_hash, token=token)


def granted_token(
    node: str, user: str, services: Sequence[str], secret: str, now_ms: int
) -> AclToken:
    """Return the token by which a local user of a host acts as some services."""
    return AclToken(
        accessor=grant_accessor(node, user),
        secret_hash=hash_secret(secret),
        description=f"user {user} on {node}",
        grants=Grants(
            service_identities=tuple(map(ServiceIdentity, services)),
            templated_policies=(
                TemplatedPolicy(HOST_LOOKUP, node),
                TemplatedPolicy(HOST_SESSIONS, node),
                *(TemplatedPolicy(SERVICE_KEYS, name) for name in services),
            ),
        ),
        created_ms=now_ms,
        origin=Origin(holder=user, parent=accessors_of(node)[0]),
    )


def _policy(names: list[str]) -> AclPolicy:
    """Return the policy of all hosts that may register these services."""
    policy_id = policy_ids(names)[0]
    # The instances of this service tell agents where the servers are.
    servers = Rule(Resource.SERVICE, SERVER_SERVICE, False, Level.READ)
    return AclPolicy(
        id=policy_id,
        name=POLICY_NAME if names == ["*"] else f"{POLICY_NAME}-{policy_id[:8]}",
        description=_FOR_SERVICES,
        rules=rules_text((*_service_rules(names), servers)),
    )


def _keys_policy(services: AclPolicy, names: Sequence[str]) -> AclPolicy:
    """Return the policy for the keys of these services.

    It is apart from the policy for `services`, which hosts without a right to keys link to.
    """
    prefixes = (name[:-1] if name.endswith("*") else f"{name}/" for name in names)
    return AclPolicy(
        id=policy_ids(names)[1],
        name=f"{services.name}-keys",
        description=_FOR_KEYS,
        rules=rules_text(
            Rule(Resource.KEY, APP_KEYS + each, True, Level.WRITE) for each in prefixes
        ),
    )


def _service_rules(names: Sequence[str]) -> Iterator[Rule]:
    for name in names:
        if name.endswith("*"):
            yield Rule(Resource.SERVICE, name[:-1], True, Level.WRITE)
        else:
            yield Rule(Resource.SERVICE, name, False, Level.WRITE)
            yield Rule(Resource.SERVICE, f"{name}-sidecar-proxy", False, Level.WRITE)


def _id_of(text: str) -> str:
    """Return a hash of a text in the form of a UUID."""
    digits = hashlib.sha256(text.encode()).hexdigest()
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:32]))
