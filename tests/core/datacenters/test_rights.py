"""The rights of forwarded requests."""

import base64
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.access.rights import UNNAMED, Level, Resource, Rights, Rule
from raftreg.core.datacenters.rights import RULES_MAX, granted, packed, within
from raftreg.errors import InvalidRequest, TooLarge

NAMES = ("", "a", "A", "b", "ab", "aB", "abc")
_levels = st.sampled_from(Level)
_named = st.sampled_from([Resource.KEY, Resource.SERVICE, Resource.INTENTION])
_unnamed = st.sampled_from([each for each in Resource if each in UNNAMED])
_rules = st.frozensets(
    st.builds(Rule, _named, st.sampled_from(NAMES[:-1]), st.booleans(), _levels, st.booleans())
    | st.builds(Rule, _unnamed, st.just(""), st.just(False), _levels, st.just(False))
)


@given(_rules, st.sampled_from([Level.DENY, Level.WRITE]), _rules)
def test_a_caller_may_do_exactly_what_both_sides_allow(rules, default, policy):
    caller, most = Rights(rules, default), granted((policy,))
    found = within(most, packed(caller, only_lookups=False))
    for need in ((r, name, level) for r in Resource for name in NAMES for level in Level):
        assert found.allows(*need) == (caller.allows(*need) and most.allows(*need)), need
    assert not found.allows_any(Resource.ACL, Level.READ)


def test_too_many_or_malformed_rules_are_refused():
    rules = (Rule(Resource.KEY, str(n), False, Level.READ) for n in range(RULES_MAX + 1))
    with pytest.raises(TooLarge):
        packed(Rights(rules, Level.DENY), only_lookups=False)
    for header in ("", "é", "AAAA", base64.b64encode(zlib.compress(bytes(1 << 24))).decode()):
        with pytest.raises(InvalidRequest):
            within(granted(()), header)
