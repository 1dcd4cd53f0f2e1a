"""`raftreg --help` lists the commands by task."""

import subprocess
import sys

import pytest

from raftreg_cli.main import COMMANDS, cli
from raftreg_cli.overview import GROUPS


@pytest.fixture
def lines(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> list[str]:
    """The help in a terminal of 80 columns. `CliRunner` would give click two columns more."""
    monkeypatch.setenv("COLUMNS", "80")
    cli.main(["--help"], "raftreg", standalone_mode=False)
    return capsys.readouterr().out.splitlines()


def test_each_command_is_in_one_group() -> None:
    assert sorted(name for group in GROUPS.values() for name in group) == sorted(COMMANDS)


def test_each_command_takes_one_line_below_its_title(lines: list[str]) -> None:
    assert max(map(len, lines)) <= 80
    for title, group in GROUPS.items():
        start = lines.index(f"{title}:") + 1
        shown = [tuple(line.split(maxsplit=1)) for line in lines[start : lines.index("", start)]]
        assert shown == list(group.items())


def test_the_first_screen_has_everyday_commands_and_the_start(lines: list[str]) -> None:
    shown = {line.split()[0] for line in lines[:24] if line}
    assert {"status", "lookup", "services", "kv", "dev", "demo", "init", "join"} <= shown


def test_the_help_imports_no_command() -> None:
    command = [sys.executable, "-v", "-m", "raftreg_cli.main", "--help"]
    log = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert "import 'raftreg_cli.overview'" in log
    assert [name for name, at in COMMANDS.items() if f"import '{at.split(':')[0]}'" in log] == []
