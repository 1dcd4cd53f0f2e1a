"""The filters of an event have limits for compiling and for matching."""

import pytest

from raftreg.core.events import Event
from raftreg.errors import InvalidRequest
from raftreg.model import ServiceInstance
from raftreg.server.json.event_filter import check_filters, concerns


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
        return concerns(event, "n1", [ServiceInstance(node="n1", id="web", name="web", tags=tags)])

    long, short = "a" * 100_000 + "c", "a" * 500 + "c"
    assert (matches(long), matches(long, short)) == (False, True)
