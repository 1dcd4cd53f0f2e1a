"""Which calls a snapshot's intentions would allow."""

from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from raftreg.core import levels
from raftreg.core.commands import IntentionSet
from raftreg.core.config import intentions
from raftreg.core.snapshots import decoding, encoding
from raftreg.server.snapshots.trust import compare_entries
from tests.core.registry_rig import Registry

RULES = st.lists(
    st.builds(
        IntentionSet,
        source=st.sampled_from(("a", "A", "b", "*")),
        destination=st.sampled_from(("a", "b", "B", "*")),
        peer=st.sampled_from(("", "local", "west")),
        action=st.sampled_from(("allow", "deny")),
    ),
    max_size=5,
)


def state_with(rules):
    registry = Registry(levels.NEWEST)
    for rule in rules:
        registry.run(rule)
    return registry.state


def allowed(state):
    calls = product("abc", "abc", ("local", "west", "north"))
    return {
        call for call in calls if intentions.is_allowed(intentions.deciding(state.config, *call))
    }


@given(RULES, RULES)
def test_a_change_is_found_whenever_any_call_changes(present_rules, saved_rules):
    present, saved = state_with(present_rules), state_with(saved_rules)
    source = decoding.summary(encoding.snapshot(saved)).source
    opened, closes = compare_entries(list(present.config.values()), source)
    assert bool(opened) is bool(allowed(saved) - allowed(present))
    assert closes is bool(allowed(present) - allowed(saved))
