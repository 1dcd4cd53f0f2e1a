"""Two addresses that renew one lease."""

from raftreg.core.expiry.clones import TOLD_FOR_S, Clones, CloneWatch

TTL_S = 3.0


def renewals(watch, *steps, registered="a"):
    """Return the results of renewals (address, time)."""
    return [watch.observe("n", registered, address, TTL_S, now_s) for address, now_s in steps]


def test_a_copy_is_certain_once_both_have_renewed_side_by_side():
    watch = CloneWatch(0.0)
    told = renewals(watch, *((address, t) for t in range(10, 16) for address in "ab"))
    assert told[1::2] == [Clones("a", "b", certain=t > 13) for t in range(10, 16)]
    assert told[0::2] == [None] * 5 + [Clones("a", "b", certain=True)]
    assert renewals(watch, ("a", 15 + TOLD_FOR_S)) == [None]


def test_a_moved_host_waits_for_one_term_also_after_a_late_renewal():
    told = renewals(CloneWatch(0.0), ("a", 10), ("b", 11), ("a", 11.5), ("b", 13), ("b", 14.5))
    waits = Clones("a", "b", certain=False)
    assert told == [None, waits, None, waits, None]


def test_a_new_leader_gives_the_registered_address_one_term():
    assert renewals(CloneWatch(100.0), ("b", 101), ("b", 103)) == [Clones("a", "b", False), None]


def test_an_address_that_a_client_has_written_holds_no_name():
    watch = CloneWatch(0.0)
    renewals(watch, ("a", 1))
    assert renewals(watch, ("a", 2), registered="written") == [None]


def test_a_renewal_without_an_address_holds_the_name():
    assert renewals(CloneWatch(0.0), ("", 10), ("b", 11)) == [None, Clones("a", "b", False)]
