"""The manual page, and what people see while the environment is built."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import click

from raftreg_cli.main import cli, epilog

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "deploy/man/raftreg.1").read_text(encoding="utf-8")


def test_the_manual_page_has_all_commands_and_exit_codes() -> None:
    """In the order and with the texts of `raftreg --help`."""
    entries = re.findall(r"^\.TP\n\.B (\S+)\n(.*)$", PAGE.replace("\\", ""), re.MULTILINE)
    context = click.Context(cli)
    commands = [(name, cli.get_command(context, name)) for name in cli.list_commands(context)]
    for name, command in commands:
        assert command is not None
        short = command.get_short_help_str(300).replace("`", "")
        assert command.hidden or (name, short) in entries
    for code, meaning in re.findall(r"^ *(\d+) +(.*)$", epilog(), re.MULTILINE):
        assert (code, meaning.replace("`", "")) in entries


def test_each_long_step_of_make_env_is_announced() -> None:
    """Each line that installs packages comes after one that says so."""
    steps = subprocess.run(
        ["make", "-n", "-B", "env"], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout.splitlines()
    installs = [number for number, line in enumerate(steps) if " install " in line]
    assert len(installs) >= 3
    for number in installs:
        before = [line for line in steps[:number] if " install " not in line]
        assert 'echo "==> installing' in before[-1]
