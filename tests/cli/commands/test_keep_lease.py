"""`raftreg operator keep-lease`; tests/e2e/test_planned_restarts.py upgrades a cluster with it."""

from collections.abc import Callable

from tests.cli.conftest import Ran


def test_it_exits_with_the_code_of_the_program(raftreg: Callable[..., Ran]) -> None:
    assert raftreg("operator", "keep-lease", "dev-1", "--", "sh", "-c", "exit 9").code == 9


def test_the_program_does_not_run_for_an_unknown_host(raftreg: Callable[..., Ran]) -> None:
    ran = raftreg("operator", "keep-lease", "nobody", "--", "echo", "ran")
    assert (ran.code, ran.out) == (4, "")
    assert "`raftreg nodes` lists hosts" in ran.err
