"""Suggested rules give the missing permissions, and no others."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.access.rights import UNNAMED, Level, Resource, Rights
from raftreg.core.access.rules import parse_rules
from raftreg.core.access.suggestions import Wanted, rules_for

names = st.sampled_from(["a", "a/b", 'q"uote', "back\\slash", "${x}", "line\nend", "é", ""])
wanted = st.builds(
    Wanted,
    resource=st.sampled_from(list(Resource)),
    name=names,
    below=st.booleans(),
    level=st.sampled_from([Level.READ, Level.WRITE]),
)


@given(st.lists(wanted, max_size=6))
def test_the_rules_give_what_is_missing(missing):
    rights = Rights(parse_rules(rules_for(missing)), Level.DENY)
    for each in missing:
        name = "" if each.resource in UNNAMED else each.name
        name += "x" if each.below and name else ""
        assert rights.allows(each.resource, name, each.level)


@pytest.mark.parametrize("resources", [[Resource.KEY], [Resource.SERVICE, Resource.INTENTION]])
def test_a_rule_takes_nothing_from_a_wider_one(resources):
    """The most specific rule wins, so one for reading must not hide a prefix for writing."""
    names = ["", "a", "A", "ab"]
    kinds = [
        Wanted(*row) for row in product(resources, names, [False, True], [Level.READ, Level.WRITE])
    ]
    for pair in product(kinds, repeat=2):
        rights = Rights(parse_rules(rules_for(pair)), Level.DENY)
        for each in pair:
            allows = rights.allows_below if each.below else rights.allows
            assert allows(each.resource, each.name, each.level), pair


def test_keys_in_another_letter_case_are_other_keys():
    text = rules_for(
        [Wanted(Resource.KEY, "a", True, Level.WRITE), Wanted(Resource.KEY, "A", False, Level.READ)]
    )
    assert 'key "A" { policy = "read" }' in text


def test_the_text_is_short():
    text = rules_for(
        [
            Wanted(Resource.SESSION, "host-3", False, Level.WRITE),
            Wanted(Resource.KEY, "config/", True, Level.READ),
            Wanted(Resource.KEY, "config/", True, Level.READ),
            Wanted(Resource.ACL, "", False, Level.READ),
            Wanted(Resource.INTENTION, "api", False, Level.WRITE),
            Wanted(Resource.SERVICE, "api", False, Level.READ),
        ]
    )
    assert text.splitlines() == [
        'acl = "read"',
        'key_prefix "config/" { policy = "read" }',
        'service "api" { policy = "read" intentions = "write" }',
        'session "host-3" { policy = "write" }',
    ]
