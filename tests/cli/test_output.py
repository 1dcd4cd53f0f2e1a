"""Output of commands: plain columns without a terminal, and no control characters."""

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg_cli.output import Output, columns, plain_lines, printable, show


@given(st.text())
def test_no_control_character_reaches_the_terminal(text: str) -> None:
    """Whatever a registry holds, no escape sequence, line break or bidi control is printed."""
    safe = printable(text)
    assert len(safe) == len(text)
    assert "\x1b" not in safe
    assert "\n" not in safe
    assert "\u202e" not in safe


@given(st.lists(st.tuples(st.text(), st.integers()), max_size=5))
def test_columns_line_up_and_lose_nothing(rows: list[tuple[str, int]]) -> None:
    """Each row is one line that begins with its first cell; the second column starts in line."""
    table = columns(("NAME", "N"), rows)
    lines = list(plain_lines(table))
    width = max(len(row[0]) for row in (table.headers, *table.rows))
    assert len(lines) == len(rows) + 1
    for line, row in zip(lines[1:], table.rows, strict=True):
        assert line.startswith(row[0].rstrip())
        assert line[width:].strip() == row[1]


def test_an_empty_table_is_reported_on_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    """Stdout is empty, so that a script counts no line."""
    show(Output.TABLE, [], columns(("A",), []))
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err == "Nothing found.\n"


@pytest.mark.parametrize(("no_colour", "plain"), [("", False), ("1", True)])
def test_no_color_gives_plain_text(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], no_colour: str, plain: bool
) -> None:
    """NO_COLOR leaves no escape code at all on a terminal, not even for bold."""
    monkeypatch.setenv("NO_COLOR", no_colour)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("FORCE_COLOR", "" if plain else "1")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    show(Output.TABLE, [], columns(("STATUS",), [("critical",)]))
    out = capsys.readouterr().out
    assert "critical" in out
    assert ("\x1b" not in out) is plain


def test_json_of_bytes_is_base64(capsys: pytest.CaptureFixture[str]) -> None:
    """Values of any bytes can be shown."""
    show(Output.JSON, {"value": b"\xff\x00"}, "")
    assert capsys.readouterr().out == '{\n  "value": "/wA="\n}\n'


def test_styles_do_not_move_the_columns() -> None:
    table = columns(("STATUS", "NODE"), [("critical", "a"), ("x", "passing")])
    styled = list(plain_lines(table, styled=True))
    assert [click.unstyle(line) for line in styled] == list(plain_lines(table))
    assert styled[1].startswith(click.style("critical", fg="red", bold=True))
