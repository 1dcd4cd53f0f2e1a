"""The filters of an event have limits for compiling and for matching."""

import pytest

from raftreg.core.events import Event
from raftreg.errors import InvalidRequest
from raftreg.model import ServiceInstance
from raftreg.runtime.steps import at_once
from raftreg.server.events.filters import check_filters, concerns


def test_the_filters_of_an_event_share_a_budget():
    pattern = r"\pL{4}"
    check_filters(Event(id="1", name="e", node_filter=pattern))
    with pytest.raises(InvalidRequest):
        check_filters(
            Event(id="1", name="e", node_filter=pattern, service_filter=pattern, tag_filter=pattern)
        )


def test_a_text_that_takes_too_many_steps_does_not_match():
    event = Event(id="1", name="e", service_filter="web", tag_filter="[ab]{500}c")

    def matches(*tags):
        row = ServiceInstance(node="n1", id="web", name="web", tags=tags)
        return at_once(concerns(event, "n1", [row]))

    long, short = "a" * 100_000 + "c", "a" * 500 + "c"
    assert (matches(long), matches(long, short)) == (False, True)


def test_the_last_instance_of_a_full_host_is_found():
    rows = [ServiceInstance(node="n1", id=f"s{n}", name=f"s{n}") for n in range(10_000)]
    assert at_once(concerns(Event(id="1", name="e", service_filter="s9999"), "n1", rows))
