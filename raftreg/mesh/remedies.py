"""Command lines for remedies. Users choose the names in them, so these are quoted. Pure."""

import json  # noqa: TID253 - msgspec can't escape characters outside of ASCII
import shlex
from collections.abc import Iterable, Mapping

import msgspec


def command(words: str, *names: str, **options: Iterable[str]) -> str:
    """Return a command line. Names that look like options come after `--`."""
    given = [f"--{key}={each}" for key, values in options.items() for each in values]
    end = ["--"] if any(name.startswith("-") for name in names) else []
    return " ".join(["raftreg", words, *map(_quoted, [*given, *end, *names])])


def write_command(entry: Mapping[str, object]) -> str:
    """Return the command line that writes a configuration entry."""
    text = msgspec.json.encode(entry).decode()
    if not text.isprintable():
        text = json.dumps(entry, separators=(",", ":"))  # escapes all but ASCII
    # Some shells' echo replaces backslashes.
    write = "printf %s" if "\\" in text else "echo"
    return f"{write} {shlex.quote(text)} | raftreg config write -"


def _quoted(word: str) -> str:
    """Quote a word for a shell. Terminals don't show control characters, so these are escaped.

    Only shells such as bash and zsh know the quotes for that.
    """
    if word.isprintable():
        return shlex.quote(word)
    escaped = (
        each
        if each.isprintable() and each not in "\\'"
        else "".join(f"\\{byte:03o}" for byte in each.encode())
        for each in word
    )
    return f"$'{''.join(escaped)}'"
