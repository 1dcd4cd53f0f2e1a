"""The reference of the command line, made from the commands and their help texts."""

import inspect
import re
import textwrap
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

import click

from raftreg_cli.main import EXIT_CODES, cli
from raftreg_cli.overview import GROUPS
from tests.docs.reference import markdown as md

PAGE: Final = md.REFERENCE / "cli.md"
#: Options that are listed once. Each group has the options that the named commands have in common.
_SHARED: Final = {
    "Output options": ("raftreg version", "raftreg kv put"),
    "Connection options": ("raftreg reload", "raftreg kv put"),
    "Consistency options": ("raftreg kv get", "raftreg acl policy list"),
    "History options": ("raftreg config write", "raftreg mesh rollback"),
    "Consul options": ("raftreg bridge run", "raftreg bridge import"),
    "Server and agent options": ("raftreg server", "raftreg agent", "raftreg dev"),
    "Sidecar options": ("raftreg proxy", "raftreg envoy"),
}
_INTRODUCTION: Final = """\
This page lists every command of `raftreg` with its options. `raftreg COMMAND --help` prints the
same texts. A `DURATION` is written as `500ms`, `10s` or `1m30s`.
[Configuration](configuration.md#command-line) lists all variables that commands read, and
[Settings](settings.md) has the settings of servers, agents and sidecars, most of which have no
flag."""


class Row(NamedTuple):
    """An option in a table."""

    option: str
    default: str
    meaning: str


def page() -> str:
    """Return the reference of the command line."""
    commands = dict(_walk(cli, "raftreg"))
    shared = _shared(commands)
    blocks = [
        md.wrapped(_INTRODUCTION),
        md.bullets(map(md.link, ("Commands", "Exit codes", "Shared options"))),
        "## Commands",
        *_overview(),
        _usage("raftreg", cli),
        *_text(cli.epilog),
        md.table(Row._fields, _rows("raftreg", cli)),
        "## Exit codes",
        "`run`, `lock` and `watch --once` exit with the code of their program. "
        "A command with further codes lists them.",
        md.table(("code", "meaning"), [(str(n), md.inline(t)) for n, t in EXIT_CODES.items()]),
        "## Shared options",
        "Each command below names the groups that it takes.",
    ]
    for title, rows in shared.items():
        blocks += [f"### {title}", md.table(Row._fields, rows)]
    for title, group in GROUPS.items():
        blocks.append(f"## {title}")
        for top in (f"raftreg {name}" for name in group):
            for path, command in _walk(commands[top], top):
                blocks += _section(path, command, shared)
    return md.document("Command reference", blocks)


def _overview() -> Iterator[str]:
    """Yield a table of commands for each group."""
    for title, group in GROUPS.items():
        rows = [(md.link(f"raftreg {n}", f"`{n}`"), md.inline(text)) for n, text in group.items()]
        yield md.table((md.link(title), "purpose"), rows)


def _subcommands(command: click.Command) -> Iterator[tuple[str, click.Command]]:
    """Yield the visible commands of a group with their names; nothing for other commands."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            if found is not None and not found.hidden:
                yield name, found


def _summary(command: click.Command) -> str:
    """Return the first sentence of a command's help."""
    return command.get_short_help_str(limit=300)


def _walk(command: click.Command, path: str) -> Iterator[tuple[str, click.Command]]:
    yield path, command
    for name, each in _subcommands(command):
        yield from _walk(each, f"{path} {name}")


def _shared(commands: Mapping[str, click.Command]) -> dict[str, list[Row]]:
    """Return the options of each group in `_SHARED`, without those of the groups before it."""
    groups: dict[str, list[Row]] = {}
    for title, paths in _SHARED.items():
        first, *others = (_own(_rows(path, commands[path]), groups)[0] for path in paths)
        groups[title] = [row for row in first if all(row in rows for rows in others)]
        assert groups[title], f"{paths} have no more options in common"
    return groups


def _own(rows: list[Row], shared: Mapping[str, list[Row]]) -> tuple[list[Row], list[str]]:
    """Return the options that are in no complete group, and the titles of the complete groups."""
    titles = [title for title, group in shared.items() if set(group) <= set(rows)]
    return [row for row in rows if not any(row in shared[title] for title in titles)], titles


def _section(path: str, command: click.Command, shared: Mapping[str, list[Row]]) -> list[str]:
    rows, titles = _own(_rows(path, command), shared)
    below = [
        f"{md.link(f'{path} {name}', f'`{name}`')}: {md.inline(_summary(each))}"
        for name, each in _subcommands(command)
    ]
    return [
        f"{'###' if path.count(' ') == 1 else '####'} {path}",
        _usage(path, command),
        *_text(md.required(command.help, path)),
        *_text(command.epilog),
        md.bullets(below),
        md.table(Row._fields, rows),
        md.wrapped(f"Also takes: {', '.join(map(md.link, titles))}.") if titles else "",
    ]


def _usage(path: str, command: click.Command) -> str:
    return _fenced(" ".join([path, *command.collect_usage_pieces(click.Context(command))]))


def _text(text: str | None) -> Iterator[str]:
    """Convert a help text. Paragraphs that click does not wrap become blocks of code."""
    for each in inspect.cleandoc(text or "").split("\n\n"):
        if each.startswith("\b\n"):
            yield _fenced(textwrap.dedent(each[2:].removeprefix("Examples:\n")).rstrip())
        else:
            yield md.wrapped(md.inline(each))


def _fenced(text: str) -> str:
    return f"```text\n{text}\n```"


def _rows(path: str, command: click.Command) -> list[Row]:
    options = [each for each in command.params if isinstance(each, click.Option)]
    return [_row(path, each, click.Context(command)) for each in options if not each.hidden]


def _row(path: str, option: click.Option, context: click.Context) -> Row:
    """Describe an option. Notes in its help, such as `[default: none]`, override its fields."""
    text = md.required(option.help, f"{path} {option.opts[0]}")
    notes = dict(re.findall(r"  \[(default|env var): ([^\]]*)\]", text))
    parts = [md.inline(text.partition("  [")[0])]
    if isinstance(option.type, click.IntRange | click.FloatRange):
        parts.append(_range(option.type))
    variables = notes.get("env var") or option.envvar or ()
    if variables:
        parts.append(
            f"Variable: {md.codes([variables] if isinstance(variables, str) else variables)}."
        )
    default = md.inline(notes["default"]) if "default" in notes else _default(option)
    record = option.get_help_record(context)
    assert record is not None
    return Row(f"`{record[0].removesuffix(' RANGE')}`", default, " ".join(filter(None, parts)))


def _range(bounds: click.IntRange | click.FloatRange) -> str:
    """Return a sentence with the bounds of a number; "" if it has no lower bound."""
    if bounds.min is None:
        return ""
    low = f"{'From above' if bounds.min_open else 'From'} {bounds.min:,}"
    return f"{low} up." if bounds.max is None else f"{low} to {bounds.max:,}."


def _default(option: click.Option) -> str:
    """Return the default of an option; "" if it has none, or is a flag that is off."""
    if option.required:
        return "required"
    if isinstance(option.show_default, str):
        return md.inline(option.show_default)
    value = option.default
    if option.is_flag:
        return f"`{option.opts[0]}`" if value is True else ""
    return f"`{value}`" if isinstance(value, str | int | float) and value != "" else ""
