"""The budget of regular expressions."""

import pytest

from raftreg.core import patterns
from raftreg.errors import InvalidRequest
from raftreg.schema.config.body import config_entry
from raftreg.schema.filter import compile_filter, stored_filter
from raftreg.schema.filter_fields import CHECK, NODE

UUID = "[a-f0-9]{8}-[a-f0-9]{4}-[a-f0-9]{4}-[a-f0-9]{4}-[a-f0-9]{12}"


@pytest.fixture
def compiled(monkeypatch):
    """The memory that each compilation was allowed."""
    calls, compile_it = [], patterns._compiled
    patterns._instructions.cache.clear()
    patterns.compile_pattern.cache.clear()
    monkeypatch.setattr(patterns, "_compiled", lambda *a: calls.append(a[1]) or compile_it(*a))
    return calls


def matching(pattern, count, field="Node"):
    return " or ".join(f"{field} matches `{pattern}{number}`" for number in range(count))


def router(pattern, count):
    routes = [{"Match": {"HTTP": {"PathRegex": f"{pattern}{n}"}}} for n in range(count)]
    return {"Kind": "service-router", "Name": "web", "Routes": routes}


def resolver(pattern, count):
    subsets = {f"v{n}": {"Filter": f"Node.Node matches `{pattern}{n}`"} for n in range(count)}
    return {"Kind": "service-resolver", "Name": "web", "Subsets": subsets}


@pytest.mark.parametrize(
    ("pattern", "count", "compilations"),
    [
        (r"\pL{40}", 480, 1),
        (r"\pL{3}", 480, 5),
        (r"(?i)\pL" * 200, 1, 0),
        ("a{0,1000}" * 100, 1, 0),
        ("a", 480, 200),
    ],
    ids=["repeated class", "many classes", "folded classes", "repeats", "many"],
)
def test_a_filter_is_refused_before_much_is_compiled(compiled, pattern, count, compilations):
    with pytest.raises(InvalidRequest, match="too large"):
        compile_filter(matching(pattern, count), NODE)
    assert len(compiled) <= compilations


@pytest.mark.parametrize("entry", [router, resolver])
def test_all_patterns_of_an_entry_share_a_budget(compiled, entry):
    with pytest.raises(InvalidRequest, match="regular expressions of this request are too large"):
        config_entry(entry(r"\pL{3}", 250))
    assert len(compiled) < 25
    config_entry(entry(f"^/api/v[0-9]+/users/{UUID}", 200))


def test_a_stored_filter_above_the_budget_still_works():
    assert stored_filter(matching(r"\pL{40}", 2), NODE)({"Node": "é" * 40 + "1"})


def test_the_work_for_a_row_is_limited():
    text, short, long = "Output matches `a[ab]{1000}c`", {"Output": "ab"}, {"Output": "ab" * 8_000}
    holds = compile_filter(text, CHECK)
    with pytest.raises(InvalidRequest, match="too much work for one row"):
        holds(long)
    assert not holds(short)
    assert not stored_filter(f"not {text}", CHECK)(long)
    assert compile_filter(r"Output matches `^\pL+$`", CHECK)(long)


def test_the_filters_of_an_entry_share_a_limit_of_comparisons():
    text = " or ".join(["Service.Port == 1"] * 45)
    subsets = {f"v{n}": {"Filter": text} for n in range(256)}
    with pytest.raises(InvalidRequest, match="2048 match expressions in one request"):
        config_entry({"Kind": "service-resolver", "Name": "web", "Subsets": subsets})
