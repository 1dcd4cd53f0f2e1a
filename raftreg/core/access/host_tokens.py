"""Tokens of the hosts that `raftreg init` and `raftreg join` set up.

Their accessors follow from the name of the host. So the table of tokens tells which names are
taken, also while a host is stopped and not in the catalog.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from typing import Final

from raftreg.core.access.builtin import HOST, HOST_LOOKUP
from raftreg.core.access.invitations import HostAdmit, Invitation
from raftreg.core.access.records import (
    MANAGEMENT_ID,
    AclPolicy,
    AclToken,
    Grants,
    TemplatedPolicy,
    hash_secret,
)
from raftreg.core.access.rights import Level, Resource, Rule
from raftreg.core.access.rules_text import rules_text
from raftreg.core.changes import fold
from raftreg.model import SERVER_SERVICE

POLICY_NAME: Final = "joined-hosts"


def accessors_of(node: str) -> tuple[str, str]:
    """Return the accessors of a host's own token and of its token for look-ups."""
    return _id_of(f"host {fold(node)}"), _id_of(f"look-ups {fold(node)}")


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
    policy = None if invitation.server else _policy(invitation.services)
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
            else Grants(policies=(policy.id,), templated_policies=(TemplatedPolicy(HOST, node),)),
            created_ms=now_ms,
        ),
        lookup_token=AclToken(
            accessor=lookup,
            secret_hash=hash_secret(lookup_secret(secret)),
            description=f"look-ups on {node}",
            grants=Grants(templated_policies=(TemplatedPolicy(HOST_LOOKUP, node),)),
            created_ms=now_ms,
        ),
        policy=policy,
    )


def _policy(services: Sequence[str]) -> AclPolicy:
    """Return the policy of all hosts that may register these services; empty: all services."""
    names = sorted(set(services)) or ["*"]
    policy_id = _id_of(f"services {' '.join(names)}")
    # The instances of this service tell agents where the servers are.
    servers = Rule(Resource.SERVICE, SERVER_SERVICE, False, Level.READ)
    return AclPolicy(
        id=policy_id,
        name=POLICY_NAME if names == ["*"] else f"{POLICY_NAME}-{policy_id[:8]}",
        description="Services that invited hosts may register",
        rules=rules_text((*_service_rules(names), servers)),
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
