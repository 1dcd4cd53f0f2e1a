"""Merged metrics pages are valid, and contain all samples."""

import pytest
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from raftreg.http.metrics.exposition import Family, NoExposition, families, label, merged


def page(count: int) -> str:
    """Return the metrics page of a process."""
    registry = CollectorRegistry()
    Counter("calls", "Calls\nof all", ["route"], registry=registry).labels('a "b"} \\ {').inc(count)
    Gauge("open", "Open ones", registry=registry).set(count)
    Histogram("took_seconds", "Time", registry=registry, buckets=(1.0,)).observe(count)
    return generate_latest(registry).decode()


def test_one_page_of_many_can_be_scraped() -> None:
    """Each family once, each sample with its page's label beside its own."""
    text = merged(families(page(n), label("proxy", f"p{n}")) for n in (1, 2))
    read = {family.name: family for family in text_string_to_metric_families(text)}
    assert read.keys() >= {"calls", "open", "took_seconds"}
    assert text.count("# TYPE open ") == 1
    assert {(s.labels["proxy"], s.value) for s in read["open"].samples} == {("p1", 1), ("p2", 2)}
    calls = [each for each in read["calls"].samples if each.name == "calls_total"]
    assert {each.labels["route"] for each in calls} == {'a "b"} \\ {'}
    assert {each.name for each in read["took_seconds"].samples} >= {"took_seconds_bucket"}
    assert (read["took_seconds"].type, read["calls"].type) == ("histogram", "counter")


def test_contradictory_families_are_left_out() -> None:
    """If two pages have different types for a family, the first one wins."""
    gauge, counter = (f"# TYPE x {kind}\nx 1\n" for kind in ("gauge", "counter"))
    text = merged([families(gauge, 'p="1"'), families(counter, 'p="2"')])
    assert text == '# HELP x \n# TYPE x gauge\nx{p="1"} 1\n'


@pytest.mark.parametrize("text", ["<html>", "x", "x{a=1", "x 1 2 3", "1x 1", "x 1\n\x00"])
def test_malformed_pages_are_refused(text: str) -> None:
    """The error contains the line."""
    with pytest.raises(NoExposition, match="no sample"):
        families(text, 'p="1"')


def test_samples_without_a_type() -> None:
    """They form families of type "untyped". Labels are escaped, and pages share no lists."""
    one = families("a 1\nab 2\n", label("p", 'x"\n\\'))
    assert one == {
        "a": Family(samples=['a{p="x\\"\\n\\\\"} 1']),
        "ab": Family(samples=['ab{p="x\\"\\n\\\\"} 2']),
    }
    assert Family().samples == []
