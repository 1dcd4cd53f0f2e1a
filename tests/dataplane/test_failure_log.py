"""Repeated warnings are limited in rate and in memory."""

from raftreg.dataplane.failure_log import LOG_AGAIN_S, REASONS_MAX, SUBJECTS_MAX, LogLimit


def test_a_reason_is_logged_once_a_minute_and_one_subject_leaves_room_for_others():
    limit = LogLimit()
    assert [limit.admit("api", "refused", now_s) for now_s in (0, 1, LOG_AGAIN_S)] == [1, 0, 1]
    assert sum(limit.admit("db", str(n), 0.0) for n in range(100)) == REASONS_MAX
    assert limit.admit("pay", "refused", 0.0)


def test_a_full_table_admits_subjects_again_after_a_minute():
    limit = LogLimit()
    assert sum(limit.admit(n, "", 0.0) for n in range(2 * SUBJECTS_MAX)) == SUBJECTS_MAX
    assert limit.admit("api", "", LOG_AGAIN_S)
    assert len(limit._logged) == 1
