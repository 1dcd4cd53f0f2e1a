"""Tokens share the rules of large policies, and decide as if these were merged."""

import gc
import random
from itertools import product

import pytest

from raftreg import caches
from raftreg.caches import KIB
from raftreg.core.access import principals as principals_module
from raftreg.core.access.builtin import SERVICE_KEYS, expanded
from raftreg.core.access.principals import Principals
from raftreg.core.access.records import (
    AclPolicy,
    AclRole,
    AclSettings,
    AclToken,
    Grants,
    Origin,
    ServiceIdentity,
    TemplatedPolicy,
    hash_secret,
)
from raftreg.core.access.rights import FOLDED, UNNAMED, Level, Resource
from raftreg.core.access.rules import parse_rules
from raftreg.core.access.table import AclTable
from tests.speed.counter import count

DENY, READ, WRITE = Level
NAMES = ["".join(each) for size in range(3) for each in product("abB", repeat=size)]
#: No rule tells other names from these.
PROBES = [*NAMES, *(f"{each}z" for each in NAMES)]
PROBES += [f"{each}-sidecar-proxy" for each in NAMES]
WORDS = ["deny", "read", "read", "write", "write", "READ", "WRITE"]


def add_token(table, name, *, policies=(), services=(), roles=(), parent="", templates=()):
    grants = Grants(
        policies=tuple(policies),
        service_identities=tuple(map(ServiceIdentity, services)),
        templated_policies=tuple(templates),
    )
    table.put_token(
        AclToken(
            accessor=name,
            secret_hash=hash_secret(name),
            grants=grants,
            roles=tuple(roles),
            origin=Origin(parent=parent),
        )
    )


def random_text(rng):
    lines = [
        f'{kind} = "{rng.choice(WORDS[:5])}"'
        for kind in ("acl", "mesh", "operator")
        if rng.random() < 0.2
    ]
    words = rng.choice([WORDS, WORDS[1:], WORDS[:3]])
    for _ in range(rng.randrange(8)):
        kind = rng.choice(["key", "node", "service", "service"])
        more = f' intentions = "{rng.choice(words)}"' * (kind == "service" and rng.random() < 0.3)
        kind += rng.choice(["", "_prefix"])
        lines.append(f'{kind} "{rng.choice(NAMES)}" {{ policy = "{rng.choice(words)}"{more} }}')
    return "\n".join(lines)


def plain_level(rules, default, resource, name):
    """Return the level of a name by a search of all rules."""
    if resource is Resource.MESH and all(each.resource is not resource for each in rules):
        resource = Resource.OPERATOR
    fold = str.lower if resource in FOLDED else str
    name = "" if resource in UNNAMED else fold(name)
    covering = [
        each
        for each in rules
        if each.resource is resource
        and (name.startswith(fold(each.name)) if each.is_prefix else name == fold(each.name))
    ]

    def rank(rule):
        among_equals = -rule.level if rule.is_weak else (rule.level is DENY) * 3 + rule.level
        return not rule.is_prefix, len(rule.name), not rule.is_weak, among_equals

    if not covering:
        return DENY if resource is Resource.ACL else default
    return max(covering, key=rank).level


def plain_levels(table, token):
    """Return the level of each probe, by resource."""
    rules = []
    for grants in (token.grants, *(table.roles[each].grants for each in token.roles)):
        rules += expanded(grants, "dc1")
        rules += (it for each in grants.policies for it in parse_rules(table.policies[each].rules))
    default = WRITE if table.settings.allow_by_default else DENY
    found = {
        resource: {name: plain_level(rules, default, resource, name) for name in PROBES}
        for resource in Resource
    }
    if token.origin.parent:
        for resource, most in plain_levels(table, table.tokens[token.origin.parent]).items():
            found[resource] = {name: min(found[resource][name], most[name]) for name in PROBES}
    return found


def random_table(rng):
    table = AclTable()
    table.put_settings(AclSettings(allow_by_default=rng.random() < 0.3))
    ids = [f"p{number}" for number in range(6)]
    for each in ids:
        table.put_policy(AclPolicy(id=each, name=each, rules=random_text(rng)))
    identities = tuple(map(ServiceIdentity, rng.sample(["a", "b", "ab"], rng.randrange(3))))
    grants = Grants(policies=tuple(rng.sample(ids, 2)), service_identities=identities)
    table.put_role(AclRole(id="r", name="r", grants=grants))
    for name, parent in (("host", ""), ("grant", "host")):
        add_token(
            table,
            name,
            policies=rng.sample(ids, rng.randrange(5)),
            services=rng.sample(["a", "ba"], rng.randrange(2)),
            roles=["r"] * rng.randrange(2),
            parent=parent,
        )
    return table


@pytest.mark.parametrize(("merged_max", "apart_max"), [(0, 16), (4, 2), (1000, 16)])
def test_decisions_are_those_of_a_plain_search(monkeypatch, merged_max, apart_max):
    monkeypatch.setattr(principals_module, "MERGED_RULES_MAX", merged_max)
    monkeypatch.setattr(principals_module, "APART_SETS_MAX", apart_max)
    by_digest = {}
    for seed, name in product(range(60), ("host", "grant")):
        table = random_table(random.Random(seed))
        rights = Principals(lambda table=table: table, "dc1").find(name, 0).rights
        expected = plain_levels(table, table.tokens[name])
        assert by_digest.setdefault(rights.digest, expected) == expected, seed
        for (resource, levels), level in product(expected.items(), (READ, WRITE)):
            where = seed, name, resource, level
            allowed = {each for each in PROBES if levels[each] >= level}
            assert {it for it in PROBES if rights.allows(resource, it, level)} == allowed, where
            fold = str.lower if resource in FOLDED else str
            for prefix in NAMES:
                below = {each for each in PROBES if fold(each).startswith(fold(prefix))}
                assert rights.allows_below(resource, prefix, level) is (below <= allowed), where
            if resource not in UNNAMED:
                assert rights.allows_any(resource, level) is bool(allowed), where
        intentions = expected[Resource.INTENTION].values()
        assert rights.allows(Resource.INTENTION, "*", READ) is (max(intentions) >= READ), seed
        assert rights.allows(Resource.INTENTION, "*", WRITE) is (min(intentions) >= WRITE), seed
        shown = [*expected[Resource.NODE].values(), *expected[Resource.SERVICE].values()]
        assert rights.reads_catalog is (min(shown) >= READ), seed
        for key, level in expected[Resource.KEY].items():
            inside = any(a <= key and (key < z or not z) for a, z in rights.readable_keys)
            assert inside is (level >= READ), (seed, name, key)


def text_of(kind, size, name="n"):
    words = ("read", "write", "deny")
    return "\n".join(f'{kind} "{name}{n}"{{policy="{words[n % 3]}"}}' for n in range(size))


@pytest.mark.parametrize("kind", ["key", "service", "node"])
@pytest.mark.parametrize("way", ["policies", "roles", "parent"])
def test_a_new_token_costs_the_same_with_policies_of_any_size(kind, way):
    def cost(size):
        table = AclTable()
        principals = Principals(lambda: table, "dc1")
        for name in "pq":
            table.put_policy(AclPolicy(id=name, name=name, rules=text_of(kind, size, name)))
        table.put_role(AclRole(id="r", name="r", grants=Grants(policies=("p", "q"))))
        keys = {name: TemplatedPolicy(SERVICE_KEYS, name) for name in ("old", "new")}
        add_token(table, "host", policies="pq", services=keys, templates=keys.values())
        links = {"policies": "pq", "roles": "r", "parent": "host"}
        for name, template in keys.items():
            add_token(table, name, services=[name], templates=[template], **{way: links[way]})
        assert principals.find("old", 0).rights.digest
        before = caches.sizes_bytes()
        bytecodes = count(lambda: principals.find("new", 0).rights.digest).total()
        return bytecodes, (caches.sizes_bytes() - before).total()

    gc.collect()
    small, large = cost(40), cost(2000)
    assert large[0] < 1.2 * small[0]
    assert large[1] < 1.2 * small[1] < 24 * KIB


def test_an_evicted_policy_exists_once_and_counts_while_tokens_keep_it():
    table = AclTable()
    principals = Principals(lambda: table, "dc1")
    policy = AclPolicy(id="p", name="p", rules=text_of("key", 2000))
    table.put_policy(policy)
    add_token(table, "a", policies="p")
    rules, pool = principals.rules_of(policy), principals._rules
    principals.find("a", 0)

    pool.clear()
    assert principals.rules_of(policy) is rules
    assert pool.held_bytes > 300 * KIB
    principals._known.clear()
    assert pool.held_bytes == 0


def test_tokens_give_way_to_the_policies_that_they_keep(monkeypatch):
    monkeypatch.setattr(principals_module, "_POLICIES_BYTES_MAX", 256 * KIB)
    monkeypatch.setattr(principals_module, "_TOKENS_BYTES_MAX", lambda: 256 * KIB)
    table = AclTable()
    principals = Principals(lambda: table, "dc1")
    gc.collect()
    before = caches.sizes_bytes()
    for name in map(str, range(100)):
        table.put_policy(AclPolicy(id=name, name=name, rules=text_of("key", 100, f"{name}/")))
        add_token(table, name, policies=[name])
        assert principals.find(name, 0).rights.allows(Resource.KEY, f"{name}/0", READ)
        assert (caches.sizes_bytes() - before).total() < 640 * KIB
