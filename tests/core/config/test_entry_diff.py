"""The differences between two bodies of an entry."""

from copy import deepcopy

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import UNSET

from raftreg.core.config.entry_diff import differences

A, B, C = ({"Name": name, "Action": "allow"} for name in "abc")


def paths(old, new, **options):
    return [each.path for each in differences(old, new, **options)]


@pytest.mark.parametrize(
    ("old", "new", "by_value", "by_position"),
    [
        ({"a": 1}, {"a": 1}, [], []),
        ({"a": {"b": [1, 2]}}, {"a": {"b": [1, 3]}}, ["a.b[1]"], ["a.b[1]"]),
        ({"a": [1, 2, 3]}, {"a": [0, 1, 2, 3]}, ["a[0]"], ["a"]),
        ({"a": [1, 2, 3]}, {"a": [1, 3]}, ["a[1]"], ["a"]),
        ({"a": [1, 2]}, {"a": [2, 1]}, ["a[0]", "a[1]"], ["a[0]", "a[1]"]),
        ({"a": 1}, {"b": 1}, ["a", "b"], ["a", "b"]),
        ({"a": 1}, {"a": True}, ["a"], ["a"]),
        ({"a": None}, {}, ["a"], ["a"]),
        ({"Sources": [A, B]}, {"Sources": [B, A]}, [], ["Sources[0].Name", "Sources[1].Name"]),
        ({"Sources": [A, B]}, {"Sources": [C, B, A]}, ["Sources[c]"], ["Sources"]),
        ({}, {"Sources": [A, A | {"Peer": "x"}]}, ["Sources[a]", "Sources[peer:x/a]"], ["Sources"]),
        (
            {"Sources": [A]},
            {"Sources": [A | {"Action": "deny"}, {**A}]},
            ["Sources[0]"],
            ["Sources"],
        ),
    ],
)
def test_paths(old, new, by_value, by_position):
    assert (paths(old, new), paths(old, new, by_position=True)) == (by_value, by_position)


def test_a_difference_has_both_values():
    old, new = {"Sources": [A, B]}, {"Sources": [C, B | {"Action": "deny"}]}
    assert list(differences(old, new)) == [
        ("Sources[a]", A, UNSET),
        ("Sources[b].Action", "allow", "deny"),
        ("Sources[c]", UNSET, C),
    ]


_SOURCES = [{"Name": name, "Action": action} for name in "abcd" for action in ("allow", "deny")]
_LISTS = st.lists(st.sampled_from(_SOURCES), unique_by=lambda each: each["Name"])


@given(_LISTS, _LISTS)
def test_shared_objects_do_not_change_the_result(old, new):
    """The history is replicated, and a server that has loaded a snapshot shares other objects."""
    found = paths({"Sources": old}, {"Sources": new})
    assert found == paths({"Sources": old}, {"Sources": deepcopy(new)})
    assert (found == []) == (sorted(map(str, old)) == sorted(map(str, new)))
