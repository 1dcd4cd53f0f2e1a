"""Replaces a command line for Consul or its image by that of raftreg."""

import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn

import click

from raftreg.config.files import decoded, decoded_file, definition_files
from raftreg.config.loader import require_own_directory
from raftreg.errors import ConfigurationError
from raftreg.runtime.durable import make_directory_durably, write_durably
from raftreg_cli.consul_image.line import (
    FLAGS,
    HOME_VARIABLE,
    LOCAL_CONFIG,
    VARIABLES,
    read_line,
    variables,
)
from raftreg_cli.consul_image.translation import Start, Table, translate
from raftreg_cli.output import printable
from raftreg_cli.suggestions import command_for

#: Commands of Consul that do the same here. Their output differs.
_COMMANDS: Final = {
    "catalog datacenters": "datacenter list",
    "catalog nodes": "nodes",
    "catalog services": "services list",
    "info": "info",
    "kv delete": "kv delete",
    "kv get": "kv get",
    "kv put": "kv put",
    "members": "members",
    "operator raft list-peers": "operator raft peers",
    "reload": "reload",
    "version": "version",
}
#: Variables that show that a line without flags was written for raftreg.
_OWN: Final = {"RAFTREG_CLIENT", "RAFTREG_CONFIG", "RAFTREG_INVITATION_FILE", "RAFTREG_JOIN"}


def own_words(words: list[str]) -> list[str]:
    """Return the words for raftreg's commands. A start of Consul's agent does not return.

    Raises:
        RaftregError: The line has no equivalent; the text says what to change.
    """
    env = os.environ
    if words[0] == "consul" and words[1:2] != ["agent"]:
        return _command(words[1:])
    inputs = _image_inputs(env)
    is_consuls = set(inputs) - (set(variables(env)) - VARIABLES) and not _OWN & env.keys()
    if words == ["dev"] and is_consuls:  # the image's default command
        words = ["agent", "-dev", "-client=0.0.0.0"]
    if words[0] == "consul" or _has_consuls_flag(words) or (words == ["agent"] and is_consuls):
        _replace_process(prepare(words, env))
    own = " ".join([*words, env.get("RAFTREG_CONFIG", ""), env.get("RAFTREG_CONFIG_DIR", "")])
    unread = [each for each in inputs if each not in own]
    if lost := [each for each in unread if each == LOCAL_CONFIG or each not in variables(env)]:
        raise ConfigurationError(
            f"only a start with Consul's flags reads the settings in {', '.join(lost)}.\n"
            "Start with `agent -server …` or `agent -retry-join …`, or remove them"
        )
    if unread:
        _warn(f"only a start with Consul's flags reads {', '.join(unread)}")
    return words


def prepare(words: Sequence[str], env: Mapping[str, str]) -> Start:
    """Read the files of a start line, and translate it. Nothing is written.

    Raises:
        ConfigurationError: An input can't be used, or would be lost.
    """
    line = read_line(words, env)
    paths = list(dict.fromkeys(map(Path, line.paths)))
    directories = [path for path in paths if path.is_dir()]
    tables = [_table(*each) for path in paths for each in _files(path, directories)]
    # Consul's image writes the variable to `local.json` in its folder, which is read first.
    folder = str(Path(line.home, "config"))
    local = sum(t.directory == folder and Path(t.source).name <= "local.json" for t in tables)
    for name, text in line.texts.items():
        place = local if name == LOCAL_CONFIG else len(tables)
        tables.insert(place, _table(name, decoded(text.encode(), name), ""))
    start = translate(line, tables, list(map(str, directories)), env)
    if start.refusals:
        # Without these settings, the translated line might be a less secure start.
        raise ConfigurationError("\n".join(start.refusals))
    if start.words[0] != "dev":
        require_own_directory(start.data_dir)
    return start


def _files(path: Path, directories: Sequence[Path]) -> Iterator[tuple[str, object, str]]:
    """Yield name, content and directory of the files at a path; see `Table`."""
    for file in definition_files(path).read if path in directories else [path]:
        yield str(file), decoded_file(file), str(file.parent) if file.parent in directories else ""


def _table(source: str, content: object, directory: str) -> Table:
    if not isinstance(content, dict):
        raise ConfigurationError(f"{source} must hold settings, not a list")
    return Table(source, content, directory)


def _image_inputs(env: Mapping[str, str]) -> list[str]:
    """List the variables and folders with something for Consul; none outside of the image."""
    if not (home := env.get(HOME_VARIABLE)):
        return []
    config = Path(home, "config")
    has_files = config.is_dir() and definition_files(config).read
    return variables(env) + ([str(config)] if has_files else [])


def _has_consuls_flag(words: Sequence[str]) -> bool:
    """Return whether `agent` has a flag of Consul that `raftreg agent` does not have."""
    from raftreg_cli.processes.serve import agent  # noqa: PLC0415  # not for `consul members`

    own = {name for option in agent.params for name in option.opts}
    names = {word.partition("=")[0] for word in words if word.startswith("-")} - own
    return words[0] == "agent" and any(name.lstrip("-") in FLAGS for name in names)


def _command(words: list[str]) -> list[str]:
    """Translate a command of Consul. Raises `ConfigurationError` if it may mean something else."""
    for theirs, ours in _COMMANDS.items():
        if words[: (length := len(theirs.split()))] == theirs.split():
            common = ("-http-addr", "-token", "-token-file")
            rest = (f"-{w}" if w.partition("=")[0] in common else w for w in words[length:])
            return [*ours.split(), *rest]
    raise ConfigurationError(
        f"of Consul's commands, raftreg runs agent, {', '.join(_COMMANDS)}. See "
        f"`raftreg {command_for((), words, ()) or '--help'}`"
    )


def _replace_process(start: Start) -> NoReturn:
    """Start raftreg anew, so that its command line shows its role, and no key."""
    for path, secret in start.files.items():
        make_directory_durably(path.parent)
        write_durably(path, secret.encode())
    for text in start.warnings:
        _warn(text)
    click.echo(printable(f"Starting: {start}"), err=True)
    os.environ.pop(HOME_VARIABLE, None)  # the new process would report the inputs as unread
    program = [sys.executable, "-P", sys.argv[0], *start.words]
    os.execve(sys.executable, program, os.environ | start.env)  # this program


def _warn(text: str) -> None:
    click.echo(printable(f"Warning: {text}"), err=True)
