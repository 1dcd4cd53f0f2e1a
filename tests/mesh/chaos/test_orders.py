"""Orders end by themselves, whatever is lost on their way."""

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

from raftreg.core.config.entries.chaos import Fault, FaultKind
from raftreg.mesh.chaos.orders import ORDER_S_MAX, Order, OrderTable
from tests.support.properties import examples

ORDER = Order(
    experiment="1", instance="api-1", fault=Fault(kind=FaultKind.MAINTENANCE), for_ms=10_000
)

#: Seconds that pass, whether the leader still orders the fault, and which messages get lost.
MOMENTS = st.lists(
    st.tuples(st.floats(0, 12), st.booleans(), st.booleans(), st.booleans(), st.floats(0, 3)),
    max_size=40,
)


@settings(max_examples=examples(300), deadline=None)
@given(MOMENTS)
def test_no_fault_lives_longer_than_ten_seconds_without_a_leader(moments):
    """Agent and executor only ever shorten an order, even if responses are late."""
    agent, executor = OrderTable(FaultKind), OrderTable(FaultKind)
    now_s, ordered_s = 0.0, float("-inf")
    for passed_s, orders, reaches_agent, reaches_executor, late_s in moments:
        now_s += passed_s
        if reaches_agent:
            asked_s = now_s
            if orders:
                ordered_s = now_s
            now_s += late_s
            agent.replace([ORDER] if orders else [], asked_s)
        if reaches_executor:
            asked_s = now_s
            found = agent.at(now_s)
            now_s += late_s
            executor.replace(found, asked_s)
        for table in (agent, executor):
            if table.at(now_s):
                assert now_s - ordered_s <= ORDER_S_MAX + 0.001
            assert not table.at(ordered_s + ORDER_S_MAX + 0.001)


def test_an_order_without_the_agreement_of_the_host_is_ignored():
    """The agent checks its own file again."""
    table = OrderTable(())
    table.replace([ORDER], 0.0)
    assert table.at(0.0) == ()


def test_a_late_response_does_not_end_a_fault_too_early():
    """The experiment ends at second 10, and the response to a request of second 7 comes at 9."""
    table = OrderTable(FaultKind)
    table.replace([ORDER], 0.0)
    table.replace([msgspec.structs.replace(ORDER, for_ms=1000)], 7.0)
    assert table.at(9.0)
    assert not table.at(10.0)


def test_an_order_counts_for_its_instance_only():
    """Others on the same host are left alone."""
    table = OrderTable(FaultKind)
    table.replace([ORDER], 5.0)
    assert table.at(6.0, "api-2") == ()
    (order,) = table.at(6.0, "api-1")
    assert order.for_ms == 9000
    assert table.next_end_s(6.0) == 15.0
