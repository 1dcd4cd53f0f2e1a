"""`raftreg mesh split` and `rollback`: a new version gets its share, and loses it again."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.errors import InvalidRequest
from raftreg.mesh.rollout.rollback_plan import steps_back
from raftreg.mesh.rollout.split_plan import plan
from raftreg.schema.filter import compile_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY
from tests.cli.config.test_commands import Raftreg

V1, V2 = ({"Filter": f'Service.Meta.version == "v{number}"'} for number in (1, 2))
BOTH = {"Subsets": {"v1": V1, "v2": V2}}


def shares(found: Any) -> dict[str, float]:
    """Subset, or else service, to its share."""
    return {
        leg.get("ServiceSubset") or leg.get("Service", ""): leg["Weight"] for leg in found.splits
    }


def split_of(**legs: float) -> dict[str, Any]:
    """A splitter among subsets; `all` stands for no subset."""
    return {
        "Splits": [
            {"Weight": weight} | ({} if name == "all" else {"ServiceSubset": name})
            for name, weight in legs.items()
        ]
    }


@pytest.mark.parametrize(
    ("wanted", "resolver", "splitter", "expected"),
    [
        ({"v2": 10}, BOTH, {}, {"v1": 90, "v2": 10}),
        ({"v2": 10}, {**BOTH, "DefaultSubset": "v1"}, split_of(all=100), {"v1": 90, "v2": 10}),
        ({"v2": 50}, BOTH, split_of(v1=90, v2=10), {"v1": 50, "v2": 50}),
        ({"v2": 100}, BOTH, split_of(v1=90, v2=10), {"v1": 0, "v2": 100}),
        ({"v2": 30}, BOTH, split_of(v1=0, v2=100), {"v1": 70, "v2": 30}),
        ({"v2": 20}, BOTH, split_of(all=60, v1=40), {"v1": 80, "v2": 20}),
        ({"v1": 25, "v2": 75}, BOTH, {}, {"v1": 25, "v2": 75}),
        (
            {"v2": 10},
            BOTH,
            {"Splits": [{"Weight": 60, "Service": "x"}, {"Weight": 30, "Service": "y"}]},
            {"x": 60, "y": 30, "v2": 10},
        ),
    ],
)
def test_the_rest_keeps_its_proportions(
    wanted: dict[str, float],
    resolver: dict[str, Any],
    splitter: dict[str, Any],
    expected: dict[str, float],
) -> None:
    """And no leg leads to the named subset by another way."""
    found = plan("api", wanted, {}, resolver=resolver, splitter=splitter)
    assert shares(found) == expected
    assert found.subsets is None


@given(
    st.lists(st.integers(0, 10_000), min_size=1, max_size=6),
    st.integers(0, 10_000).map(lambda share: share / 100),
)
def test_shares_always_add_up(weights: list[int], share: float) -> None:
    """To 100 exactly, in hundredths of a percent."""
    legs = [{"Weight": weight / 100, "Service": f"s{at}"} for at, weight in enumerate(weights)]
    found = plan("api", {"v2": share}, {}, resolver=BOTH, splitter={"Splits": legs})
    assert sum(round(leg["Weight"] * 100) for leg in found.splits) == 10_000
    assert shares(found)["v2"] == share


def test_a_subset_is_made_with_one_for_all_others() -> None:
    """The subset `others` gets the remaining instances, also when a further subset is defined."""
    found = plan("api", {"v2": 10}, {"v2": V2["Filter"]}, resolver={}, splitter={})
    assert (shares(found), found.subsets) == ({"others": 90, "v2": 10}, found.subsets)
    assert found.subsets is not None
    more = {"v3": "Service.Meta.version == v3"}
    resolver, splitter = {"Subsets": found.subsets}, {"Splits": found.splits}
    found = plan("api", {"v3": 5}, more, resolver=resolver, splitter=splitter)
    assert shares(found) == {"others": 85.5, "v2": 9.5, "v3": 5}
    assert found.subsets is not None
    holds = compile_filter(found.subsets["others"]["Filter"], HEALTH_ENTRY)
    rest = [holds({"Service": {"Meta": {"version": each}}}) for each in ("v1", "v2", "v3")]
    assert rest == [True, False, False]
    assert holds({"Service": {"Meta": {}}})


@pytest.mark.parametrize(
    ("wanted", "subsets", "text"),
    [
        ({"v9": 10}, {"v1": V1}, "--subset 'v9=Service.Meta.version == \"v9\"'"),
        ({"v1": 60, "v2": 60}, BOTH["Subsets"], "the sum of the shares is 120 %"),
        ({"v1": 10}, {"v1": V1, "v2": V2, "v3": {}}, "which subset gets the rest (v2, v3)"),
        ({"v1": 10}, {"v1": {}}, "'v1' has no filter"),
    ],
)
def test_impossible_splits_are_refused(
    wanted: dict[str, float], subsets: dict[str, Any], text: str
) -> None:
    """The error for unknown subsets, too large shares and an ambiguous rest says what to do."""
    with pytest.raises(InvalidRequest) as caught:
        plan("api", wanted, {}, resolver={"Subsets": subsets}, splitter={})
    assert text in caught.value.message


def version(revision: int, change: str = "changed", origin: int | None = None) -> dict[str, Any]:
    """A version as the API tells of it."""
    found = {"Revision": revision, "Change": change}
    return found if origin is None else {**found, "RestoredFrom": origin}


def test_each_step_back_goes_further() -> None:
    """Not to and fro between two versions; what was written together goes together."""
    split = [version(30), version(20), version(10, "created")]
    resolver = [version(10, "created")]
    known = {"splitter": split, "resolver": resolver, "router": []}
    assert steps_back(known) == {"splitter": 20}
    split.insert(0, version(40, origin=20))
    assert steps_back(known) == {"splitter": 10}
    split.insert(0, version(50, origin=10))
    assert steps_back(known) == {"splitter": 0, "resolver": 0}
    split.insert(0, version(60, "deleted", 0))
    resolver.insert(0, version(60, "deleted", 0))
    assert steps_back(known) == {}
    split.insert(0, version(70, "created"))
    assert steps_back(known) == {"splitter": 60}
    assert steps_back({"splitter": [version(9)]}) == {}


def test_a_rollout_and_back_by_single_commands(raftreg_here: Raftreg) -> None:
    """Ten percent, half, back, and back to no calls at all."""
    service = "cli-api"
    subset = f"v2={V2['Filter']}"
    ran = raftreg_here("mesh", "split", service, "v2=10", "--subset", subset)
    assert (ran.code, "set that first: echo '{" in ran.err) == (2, True)
    entry = {"Kind": "service-defaults", "Name": service, "Protocol": "http"}
    assert raftreg_here("config", "write", "-", stdin=json.dumps(entry).encode()).code == 0
    ran = raftreg_here("mesh", "split", service, "v2=10")
    assert (ran.code, "--subset 'v2=" in ran.err) == (2, True)
    ran = raftreg_here("mesh", "split", service, "v2=10", "--subset", subset)
    assert ran.out.startswith(f"{service}: 90 % others, 10 % v2 (revision "), ran.err
    assert f"10 % of the calls to {service} would fail: no instance of" in ran.err
    assert raftreg_here("mesh", "split", service, "v2=50%", "-m", "looks good").code == 0
    assert raftreg_here("mesh", "split", service).out == f"{service}: 50 % others, 50 % v2\n"
    assert raftreg_here("mesh", "rollback", service).code == 0
    assert raftreg_here("mesh", "split", service).out == f"{service}: 90 % others, 10 % v2\n"
    ran = raftreg_here("mesh", "rollback", service)
    assert ran.out.splitlines()[-1] == f"{service}: 100 % others, 0 % v2"
    assert raftreg_here("mesh", "rollback", service).code == 4
    for bad in ("v2", "v2=x", "v2=101"):
        assert raftreg_here("mesh", "split", service, bad).code == 2


def test_rollback_is_advised_only_where_it_works(raftreg_here: Raftreg) -> None:
    """A first split that gives most calls to the named subset does not show the old version."""
    entry = {"Kind": "service-defaults", "Name": "cli-most", "Protocol": "http"}
    assert raftreg_here("config", "write", "-", stdin=json.dumps(entry).encode()).code == 0
    ran = raftreg_here("mesh", "split", "cli-most", "v2=90", "--subset", f"v2={V2['Filter']}")
    assert (ran.code, "rollback" in ran.out) == (0, False)
    ran = raftreg_here("mesh", "rollback", "cli-most")
    assert (ran.code, "raftreg mesh split cli-most SUBSET=0" in ran.err) == (5, True)
    assert "raftreg mesh rollback" in raftreg_here("mesh", "split", "cli-most", "v2=95").out
