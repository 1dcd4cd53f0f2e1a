"""Decisions of the running bridge."""

from raftreg_cli.migration.loop import Refusals, WithoutEffect
from raftreg_cli.migration.plan import Plan, Side
from raftreg_cli.migration.transactions import Transaction


def test_only_refusals_that_repeat_are_reported_once() -> None:
    """A second bridge makes the same changes, so single refusals are usual."""
    refusals = Refusals()
    node = (Side.CONSUL, "host-3")
    reasons = ["stale", "", "stale", "other", "other", "other", "", "other", "other"]
    news = [refusals.is_news(node, reason) for reason in reasons]
    assert [number for number, is_news in enumerate(news) if is_news] == [4, 8]


def test_a_write_that_never_makes_the_copy_equal_is_not_repeated_for_ever() -> None:
    """The bridge writes again after another change of the copy."""
    found = WithoutEffect()
    one, other = (Transaction("host-3", ({"Node": name},)) for name in ("one", "other"))

    def left(*transactions: Transaction) -> tuple[Transaction, ...]:
        plan = Plan({Side.CONSUL: transactions, Side.RAFTREG: ()}, frozenset())
        return found.without(plan).writes[Side.CONSUL]

    for _ in range(5):
        assert left(one) == (one,)
        found.note(Side.CONSUL, one)
    assert left(one) == ()
    assert left(other) == (other,)
    found.note(Side.CONSUL, other)
    assert left() == ()
    assert left(one) == (one,)
