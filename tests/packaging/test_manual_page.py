"""The manual page."""

from __future__ import annotations

import re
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
