"""Rules that hold for every command, found by walking the tree of commands."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from raftreg_cli.main import cli
from tests.cli.conftest import Ran

NOBODY = "127.0.0.1:1"
#: They have work to do while no registry answers.
PATIENT = frozenset({"kubernetes run", "kubernetes setup", "login", "run", "template", "watch"})
#: They start processes, or are scripts for a shell.
WITHOUT_DATA = frozenset(
    {"agent", "dev", "edge print caddy", "edge print nginx", "edge run", "envoy", "proxy", "server"}
)
#: Their numbers change from moment to moment.
LIVELY = frozenset({"operator autopilot health", "operator raft peers", "status"})


def _walk(group: click.Group, path: tuple[str, ...] = ()) -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield " ".join((*path, name)), command
        if isinstance(command, click.Group):
            yield from _walk(command, (*path, name))


ALL = dict(_walk(cli))
LEAVES = {name: one for name, one in ALL.items() if not isinstance(one, click.Group)}


def _options(command: click.Command) -> set[str]:
    return {name for param in command.params for name in param.opts}


ASKING = [name for name, one in LEAVES.items() if "--http-addr" in _options(one)]


def _example(param: click.Parameter, file: Path) -> str:
    """A value that an argument or option takes."""
    kind: Any = param.type
    if isinstance(kind, click.Choice):
        return str(next(iter(kind.choices)))
    if isinstance(kind, click.File | click.Path):
        return str(file)
    if isinstance(kind, click.types.IntParamType | click.types.FloatParamType):
        return str(getattr(kind, "min", None) or 1)
    return "10s" if kind.name == "duration" else "1" if param.name == "index" else "x"


def example_line(name: str, file: Path, *options: str) -> list[str]:
    """The words of a command, with all arguments and options that it requires."""
    words = [*name.split(), *options]
    for param in LEAVES[name].params:
        if param.required:
            words += [param.opts[0]] if isinstance(param, click.Option) else []
            words += [_example(param, file)] * max(param.nargs, 1)
    return words


@pytest.mark.parametrize("name", ALL)
def test_help_has_complete_sentences(name: str) -> None:
    """The help of no command is cut off."""
    ran = CliRunner().invoke(cli, [*name.split(), "--help"])
    assert ran.exit_code == 0, ran.output
    usage, *text = ran.output.splitlines()
    assert usage.startswith("Usage: ")
    assert not [line for line in text if line.endswith(("...", "…"))]
    assert ALL[name].help


@pytest.mark.parametrize("name", LEAVES)
def test_every_option_is_explained(name: str) -> None:
    """A name alone leaves people guessing."""
    silent = [
        param.name
        for param in LEAVES[name].params
        if isinstance(param, click.Option) and not param.hidden and not param.help
    ]
    assert not silent


@pytest.mark.parametrize("name", sorted(set(LEAVES) - WITHOUT_DATA))
def test_programs_can_read_every_command(name: str) -> None:
    """`--output json`, and `--json` for short."""
    assert {"--output", "--json"} <= _options(LEAVES[name])


@pytest.mark.parametrize(
    "words",
    [
        "config list service-defaults",
        "edge list",
        "external list",
        "health",
        "intention list",
        "kv list",
        "members",
        "mesh proxies",
        "nodes",
        "operator autopilot health",
        "operator raft peers",
        "services list",
        "session list",
        "status",
        "version",
    ],
)
def test_reading_commands_print_json(raftreg_here: Callable[..., Ran], words: str) -> None:
    """With --json, stdout has one object or list and nothing else."""
    ran = raftreg_here(*words.split(), "--json")
    assert isinstance(ran.json(), dict | list), ran.err
    assert ran.out == raftreg_here(*words.split(), "--output", "json").out or words in LIVELY


@pytest.mark.parametrize("name", sorted(set(ASKING) - PATIENT - WITHOUT_DATA))
def test_without_a_server_every_command_exits_with_8(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error names the address, and a hint says what to do."""
    # A pause of this process must not turn the refusal into a timeout.
    monkeypatch.setattr("raftreg_cli.call.CONNECT_S_MAX", 60.0)
    file = tmp_path / "file.json"
    file.write_text("{}")
    ran = CliRunner().invoke(cli, example_line(name, file, "--http-addr", NOBODY))
    assert ran.exit_code == 8, ran.output
    sentence, advice = ran.stderr.splitlines()
    assert sentence == f"Error: can't connect to {NOBODY}: Connection refused"
    assert "--http-addr" in advice
