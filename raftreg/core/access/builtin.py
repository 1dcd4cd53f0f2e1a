"""Rules that come with the product: fixed policies, identities and templates, as in Consul."""

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from raftreg.core.access.records import (
    MANAGEMENT_ID,
    READ_ONLY_ID,
    AclPolicy,
    Grants,
    TemplatedPolicy,
)
from raftreg.core.access.rights import UNNAMED, Level, Resource, Rule
from raftreg.core.access.rules_text import rules_text
from raftreg.core.changes import fold

MANAGEMENT_NAME: Final = "global-management"
READ_ONLY_NAME: Final = "builtin/global-read-only"
#: Templates for the two tokens of a host that has joined by an invitation.
HOST: Final = "builtin/host"
HOST_LOOKUP: Final = "builtin/host-lookup"
#: Templates for the sessions of a host, and for the keys of a service.
HOST_SESSIONS: Final = "builtin/host-sessions"
SERVICE_KEYS: Final = "builtin/service-keys"
#: Templates for people: the owner of a service, and a reader of configuration and history.
SERVICE_OWNER: Final = "builtin/service-owner"
AUDITOR: Final = "builtin/auditor"
#: The keys of a service are below this prefix and its name, as in `app/web/`.
APP_KEYS: Final = "app/"
#: Stands for the name in a template.
_NAME: Final = "${name}"


def _everything(level: Level) -> str:
    is_implied = level is Level.READ
    return rules_text(
        Rule(each, "", each not in UNNAMED, level, is_implied and each is Resource.INTENTION)
        for each in Resource
    )


#: Policies that always exist and can't be changed, by id.
FIXED_POLICIES: Final[Mapping[str, AclPolicy]] = {
    policy.id: policy
    for policy in (
        AclPolicy(
            id=MANAGEMENT_ID,
            name=MANAGEMENT_NAME,
            description="Builtin policy that allows everything",
            rules=_everything(Level.WRITE),
        ),
        AclPolicy(
            id=READ_ONLY_ID,
            name=READ_ONLY_NAME,
            description="Builtin policy that allows to read everything",
            rules=_everything(Level.READ),
        ),
    )
}

_DISCOVERY: Final = (
    Rule(Resource.SERVICE, "", True, Level.READ),
    Rule(Resource.INTENTION, "", True, Level.READ, is_weak=True),
    Rule(Resource.NODE, "", True, Level.READ),
)
#: Look-ups, and what `raftreg status` reads.
_STATUS: Final = (
    *_DISCOVERY,
    Rule(Resource.QUERY, "", True, Level.READ),
    Rule(Resource.OPERATOR, "", False, Level.READ),
)
_KEYS: Final = Rule(Resource.KEY, f"{APP_KEYS}{_NAME}/", True, Level.WRITE)


def _service(name: str) -> tuple[Rule, ...]:
    own = (name, f"{name}-sidecar-proxy")
    return (
        *(Rule(Resource.SERVICE, each, False, Level.WRITE) for each in own),
        *(Rule(Resource.INTENTION, each, False, Level.READ, is_weak=True) for each in own),
        *_DISCOVERY,
    )


def _node(name: str) -> tuple[Rule, ...]:
    return (
        Rule(Resource.NODE, name, False, Level.WRITE),
        Rule(Resource.SERVICE, "", True, Level.READ),
        Rule(Resource.INTENTION, "", True, Level.READ, is_weak=True),
    )


#: Rules of each template. `_NAME` stands for the variable.
TEMPLATES: Final[Mapping[str, tuple[Rule, ...]]] = {
    "builtin/service": _service(_NAME),
    "builtin/node": _node(_NAME),
    "builtin/dns": (*_DISCOVERY, Rule(Resource.QUERY, "", True, Level.READ)),
    "builtin/nomad-server": (
        Rule(Resource.ACL, "", False, Level.WRITE),
        Rule(Resource.AGENT, "", True, Level.READ),
        Rule(Resource.NODE, "", True, Level.READ),
        Rule(Resource.SERVICE, "", True, Level.WRITE),
        Rule(Resource.INTENTION, "", True, Level.READ, is_weak=True),
    ),
    "builtin/nomad-client": (
        Rule(Resource.AGENT, "", True, Level.READ),
        Rule(Resource.KEY, "", True, Level.READ),
        Rule(Resource.NODE, "", True, Level.READ),
        Rule(Resource.SERVICE, "", True, Level.WRITE),
        Rule(Resource.INTENTION, "", True, Level.READ, is_weak=True),
    ),
    "builtin/api-gateway": (
        Rule(Resource.MESH, "", False, Level.READ),
        Rule(Resource.SERVICE, _NAME, False, Level.WRITE),
        Rule(Resource.INTENTION, _NAME, False, Level.READ, is_weak=True),
        *_DISCOVERY,
    ),
    HOST: (
        Rule(Resource.NODE, _NAME, False, Level.WRITE),
        Rule(Resource.AGENT, _NAME, False, Level.WRITE),
        *_STATUS,
    ),
    HOST_LOOKUP: (Rule(Resource.AGENT, _NAME, False, Level.READ), *_STATUS),
    HOST_SESSIONS: (Rule(Resource.SESSION, _NAME, False, Level.WRITE),),
    SERVICE_KEYS: (_KEYS,),
    SERVICE_OWNER: (
        Rule(Resource.SERVICE, _NAME, False, Level.WRITE),
        Rule(Resource.SERVICE, f"{_NAME}-sidecar-proxy", False, Level.WRITE),
        Rule(Resource.INTENTION, _NAME, False, Level.WRITE),
        _KEYS,
        *_STATUS,
    ),
    # Without events, whose payloads are data like the values of keys.
    AUDITOR: (
        Rule(Resource.ACL, "", False, Level.READ),
        Rule(Resource.AGENT, "", True, Level.READ),
        Rule(Resource.SESSION, "", True, Level.READ),
        *_STATUS,
    ),
}


def expanded(grants: Grants, *names: str, is_own: bool = True) -> Iterator[Rule]:
    """Return the rules of identities and templated policies, without those of linked policies.

    Rules that are not for the datacenter with these names are left out, as are unknown templates.
    A template that lists no datacenters means a host of the token's own datacenter. So its rules
    for that host are left out too, unless `is_own`.
    """
    for service in grants.service_identities:
        if is_valid_in(service.datacenters, *names):
            yield from _service(service.name)
    for node in grants.node_identities:
        if is_valid_in((node.datacenter,), *names):
            yield from _node(node.name)
    for templated in grants.templated_policies:
        if is_valid_in(templated.datacenters, *names):
            rules = rules_of_template(templated)
            has_hosts = is_own or templated.datacenters
            yield from (rule for rule in rules if has_hosts or not _names_a_host(rule))


def _names_a_host(rule: Rule) -> bool:
    return not rule.is_prefix and rule.resource in (Resource.AGENT, Resource.NODE, Resource.SESSION)


def rules_of_template(templated: TemplatedPolicy) -> Iterator[Rule]:
    """Return the rules of a templated policy; none for an unknown template."""
    for rule in TEMPLATES.get(templated.template, ()):
        name = rule.name.replace(_NAME, templated.variable)
        yield msgspec.structs.replace(rule, name=name)


def is_valid_in(datacenters: tuple[str, ...], *names: str) -> bool:
    """Return whether a grant counts in the datacenter with these names; an empty list means all."""
    return not datacenters or any(fold(name) in map(fold, datacenters) for name in names if name)
