import pytest

from tests.support.costs import Cost, table
from tests.support.tiers import FULL_FOLDERS, TESTS


@pytest.mark.parametrize("folder", sorted(FULL_FOLDERS))
def test_each_run_of_ci_has_a_test_of_every_folder(folder):
    assert any("pytest.mark.short" in file.read_text() for file in (TESTS / folder).rglob("*.py"))


@pytest.mark.parametrize("slowness", [1, 5])
def test_an_overrun_is_reported_whatever_the_speed_of_the_machine(slowness):
    tests = [("a", "quick", "core", 100), ("b", "short", "ui", 20), ("c", "short", "ui", 40)]
    costs = [Cost(*names, cpu_s=cpu_s * slowness) for *names, cpu_s in tests]
    _, core, ui = table(costs, {"quick": {"core": 100}, "short": {"ui": 50}})
    assert core.split()[-2:] == ["100", "100"]
    assert ui.endswith("60      50  OVER BUDGET; costliest: c")
