"""A server with access control, and tokens with certain rules."""

from uuid import UUID, uuid5

from raftreg.core.access.commands import AclConfigure, AclPolicySet, AclTokenSet
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    AclPolicy,
    AclToken,
    Grants,
    Mode,
    hash_secret,
)
from raftreg.core.results import Refused

_NAMES = UUID(int=1)
MANAGEMENT = str(uuid5(_NAMES, "management"))


async def turn_on(api, mode=Mode.ENFORCE):
    """Turn access control on, and create the token `MANAGEMENT`."""
    old = api.machine.state.acl.settings.mode
    await api.server.write(AclConfigure(mode=mode, expected_mode=old))
    await put_token(api, MANAGEMENT, [MANAGEMENT_ID])


async def put_token(api, secret, policies):
    """Write a token with these policies. Its accessor follows from the secret."""
    accessor = str(uuid5(_NAMES, secret))
    token = AclToken(
        accessor=accessor,
        secret_hash=hash_secret(secret),
        grants=Grants(policies=tuple(policies)),
    )
    exists = accessor in api.machine.state.acl.tokens
    outcome = await api.server.write(AclTokenSet(token=token, update=exists))
    assert not isinstance(outcome.result, Refused)
    return accessor


async def put_policy(api, rules, name="test"):
    """Write a policy with these rules."""
    policy_id = str(uuid5(_NAMES, name))
    exists = policy_id in api.machine.state.acl.policies
    policy = AclPolicy(id=policy_id, name=name, rules=rules)
    outcome = await api.server.write(AclPolicySet(policy=policy, update=exists))
    assert not isinstance(outcome.result, Refused)
    return policy_id


async def token(api, rules, name="test"):
    """Return the secret of a token with these rules; its policy has this name."""
    secret = str(uuid5(_NAMES, f"secret of {name}"))
    await put_token(api, secret, [await put_policy(api, rules, name)])
    return secret


async def let_anonymous(api, rules):
    """Give the anonymous token these rules."""
    old = api.machine.state.acl.tokens[ANONYMOUS_ID]
    policy = await put_policy(api, rules, "anonymous")
    row = AclToken(
        accessor=ANONYMOUS_ID, secret_hash=old.secret_hash, grants=Grants(policies=(policy,))
    )
    outcome = await api.server.write(AclTokenSet(token=row, update=True))
    assert not isinstance(outcome.result, Refused)


def by(secret):
    """Return the header fields of a request with a token."""
    return {"headers": {"X-Consul-Token": secret}}
