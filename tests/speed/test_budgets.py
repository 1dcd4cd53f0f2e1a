"""No operation gets slower, or faster, without a change of its stored budget."""

import os
import subprocess
import sys
from unittest import mock

import pytest

from tests.speed import __main__ as command
from tests.speed import budgets
from tests.speed.counter import Counts
from tests.speed.operations import OPERATIONS
from tests.support.tiers import TESTS
from tests.support.tools import unable


def run(*names: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run the command in a new process, which has no caches, patches or tracers of other tests."""
    own = {
        name: os.environ[name] for name in ("PATH", "PYTHONPATH", "TMPDIR") if name in os.environ
    }
    return subprocess.run(
        [sys.executable, "-m", "tests.speed", *names],
        cwd=TESTS.parent,
        env=own | environment,
        capture_output=True,
        text=True,
        check=False,
    )


def test_each_operation_is_within_its_budget():
    if not budgets.ARE_COMPARABLE:
        unable(f"the budgets of bytecodes are those of Python {budgets.PYTHON}")
    result = run()
    if result.returncode or result.stderr:
        pytest.fail(result.stdout + result.stderr, pytrace=False)
    assert [line.split()[0] for line in result.stdout.splitlines()[1:]] == list(budgets.load())


def test_a_count_depends_neither_on_hashes_nor_on_earlier_operations():
    lines = [
        *run("cas", "cas", PYTHONHASHSEED="1").stdout.splitlines()[1:3],
        *run("cas", PYTHONHASHSEED="2").stdout.splitlines()[1:2],
    ]
    assert lines[0].startswith("cas ")
    assert lines == [lines[0]] * 3


@pytest.fixture
def main(tmp_path, monkeypatch, capsys):
    """Give a function that runs the command with a given count, and budgets of its own."""
    monkeypatch.setattr(budgets, "PATH", tmp_path / "budgets.json")
    monkeypatch.setattr(budgets, "ARE_COMPARABLE", True)
    budgets.store({"write": 1000, "read": 500})

    def call(count, *arguments):
        counts = Counts({("a.py", "cheap"): 1, ("b.py", "costly"): count - 1})
        monkeypatch.setattr(sys, "argv", ["speed", *arguments])
        with mock.patch.object(command, "measure", return_value=counts):
            return command.main(), capsys.readouterr().out

    return call


@pytest.mark.parametrize(("count", "code"), [(969, 1), (970, 0), (1030, 0), (1031, 1)])
def test_a_change_of_over_three_percent_fails_and_names_the_remedy(main, count, code):
    found, output = main(count, "write")
    assert found == code
    assert ("python -m tests.speed --store write" in output) == bool(code)
    assert ("python -m tests.speed --profile write" in output) == (count > 1030)


def test_an_operation_without_a_budget_fails(main):
    code, output = main(1000, "cas")
    assert code == 1
    assert "cas has no budget" in output


def test_store_changes_only_the_named_budgets(main):
    main(700, "--store", "write")
    assert budgets.load() == {"write": 700, "read": 500}
    main(800, "--store")
    assert budgets.load() == dict.fromkeys(OPERATIONS, 800)


def test_another_python_neither_compares_nor_stores(main, monkeypatch):
    monkeypatch.setattr(budgets, "ARE_COMPARABLE", False)
    assert main(2000, "write")[0] == 0
    with pytest.raises(SystemExit):
        main(2000, "--store")
    assert budgets.load() == {"write": 1000, "read": 500}


def test_the_profile_begins_with_the_costliest_function(main):
    _, output = main(1000, "--profile", "--top", "1", "write")
    assert output.splitlines()[-1].split() == ["999", "99.9%", "costly", "b.py"]
