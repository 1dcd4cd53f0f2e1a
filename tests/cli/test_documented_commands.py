"""Every `raftreg` command in documents and deployment files is one that `raftreg` accepts."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from raftreg_cli.lazy import CreatingGroup
from raftreg_cli.main import cli

ROOT = Path(__file__).parents[2]
#: Start of a command: in an indented block, after `|` or `&&`, in a unit file, or as inline code.
_START = re.compile(
    r"(?:^(?: {4,}(?:\$ )?|\$ )(?:\w+=\S+ )*|[|&] |^ExecStart=/usr/local/bin/)"
    r"raftreg (?P<line>[a-z][^`\n]*)"
    r"|`(?:sudo )?raftreg (?P<inline>[a-z][^`…]*)`",
    re.MULTILINE,
)
_PUNCTUATION = "|&;<>"


def documents() -> list[Path]:
    """Return the documents, and the unit files of deploy/."""
    pages = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs").rglob("*.md")]
    return [*pages, *(ROOT / "deploy").rglob("*.md"), *(ROOT / "deploy").rglob("*.service")]


def commands() -> Iterator[tuple[str, list[str]]]:
    """Yield the arguments of each command, with its place."""
    for file in documents():
        text = file.read_text().replace("\\\n", "")
        for found in _START.finditer(text):
            place = f"{file.relative_to(ROOT)}:{text.count(chr(10), 0, found.start()) + 1}"
            yield place, arguments(found["line"] or found["inline"])


def arguments(text: str) -> list[str]:
    """Split the arguments of a command as a shell does, up to its end, a pipe or a redirection."""
    words: list[str] = []
    lexer = shlex.shlex(text, posix=True, punctuation_chars=_PUNCTUATION)
    lexer.whitespace_split = True
    for word in lexer:
        if set(word) <= set(_PUNCTUATION):
            break
        words.append("1" if re.fullmatch(r"\$[a-z]+", word) else word)  # a variable of the page
    return words


def test_documented_commands_are_accepted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands, options and arguments exist, and the values have the right form."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SUDO_USER", "reader")
    monkeypatch.setenv("RAFTREG_BRIDGE_CONSUL", "10.0.0.5")  # the page sets it once
    refused, count = [], 0
    for place, words in commands():
        for word in words:
            if re.fullmatch(r"\w[\w-]*\.(json|hcl|toml|snap)", word):
                (tmp_path / word).touch()
        count += 1
        try:
            parse(words)
        except click.ClickException as error:
            refused.append(f"{place}: raftreg {shlex.join(words)}: {error.format_message()}")
    assert refused == []
    assert count > 50


def test_commands_in_messages_exist() -> None:
    """Each command that the sources quote exists, with its options."""
    files = (file for top in ("raftreg", "agent", "cli") for file in (ROOT / top).rglob("*.py"))
    quoted = {
        text
        for file in files
        for text in re.findall(
            r"`(?:sudo )?raftreg ([a-z][^`]*)`", re.sub(r'"\n +f?"', "", file.read_text())
        )
    }
    assert len(quoted) > 100
    unfinished = set()
    for text in quoted:
        command, words = cli, text.partition(" -- ")[0].split()
        while isinstance(command, click.Group) and words:
            found = command.get_command(click.Context(command), words[0])
            assert found or isinstance(command, CreatingGroup), text
            command = found or command.commands[command.default]
            words = words[1:] if found else words
        known = {name for param in command.params for name in param.opts + param.secondary_opts} | {
            "--help"
        }
        assert {word.partition("=")[0] for word in words if word[:2] == "--"} <= known, text
        with_value = (it for it in command.params if not getattr(it, "is_flag", True))
        if words and any(words[-1] in it.opts for it in with_value):
            unfinished.add(text)
    assert unfinished <= {"doctor --services", "kv import --etcd", "server --restore"}  # names


def parse(words: list[str]) -> None:
    """Parse a command line without running the command.

    Raises:
        click.ClickException: `raftreg` would refuse it.
    """
    command: click.Command = cli
    context = click.Context(cli, info_name="raftreg")
    while isinstance(command, click.Group) and words:
        name, found, words = command.resolve_command(context, words)
        assert found is not None
        command = found
        creates = isinstance(command, CreatingGroup) and words and words[0] not in command.commands
        if isinstance(command, click.Group) and not (creates or "".join(words).startswith("-")):
            context = click.Context(command, info_name=name, parent=context)
        elif words:  # inline code often names a command without its arguments
            command.make_context(name, words, parent=context)
            return
