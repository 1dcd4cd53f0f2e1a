"""The list of a host's problems."""

from raftreg.problems import Problem, Problems


def test_a_reported_problem_lasts_until_it_is_cleared() -> None:
    problems = Problems()
    problems.set("reload_refused", "First.", "Mend it.")
    problems.set("reload_refused", "Second.", "Mend it.")
    assert problems.all() == [Problem("reload_refused", "Second.", "Mend it.")]
    problems.clear("reload_refused")
    problems.clear("reload_refused")
    assert problems.all() == []


def test_sources_are_asked_each_time_and_warnings_come_last() -> None:
    problems, present = Problems(), [Problem("slow", "Slow.", "Wait.", warning=True)]
    problems.add_source(lambda: present)
    problems.set("full", "Full.", "Make room.")
    assert [problem.code for problem in problems.all()] == ["full", "slow"]
    present.clear()
    assert [problem.code for problem in problems.all()] == ["full"]


def test_a_source_that_raises_is_a_problem_and_hides_no_other_one() -> None:
    problems = Problems()
    problems.add_source(lambda: {}["s3cret"])
    problems.add_source(lambda: [Problem("full", "Full.", "Make room.")])
    failed, full = problems.all()
    assert (failed.code, full.code) == ("rule_failed", "full")
    assert f"KeyError in {__name__}" in failed.fact
    assert "s3cret" not in repr(failed)
