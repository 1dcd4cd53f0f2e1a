"""Translates the start of Consul's agent to a start of raftreg. Only address templates do I/O.

`raftreg.config.consul` translates each setting, and `consul_unused` judges those without effect.
"""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, get_type_hints

from raftreg.config import (
    AgentSettings,
    DevSettings,
    ServerSettings,
    consul,
    consul_unused,
    env_name,
    split_flag,
)
from raftreg.config.listeners import with_listeners
from raftreg.config.loader import built
from raftreg.config.processes import ProcessSettings
from raftreg.config.sources import Sources, Values
from raftreg_cli.consul_image.line import Line

_KINDS: Final[Mapping[str, type[ProcessSettings]]] = {
    "dev": DevSettings,
    "server": ServerSettings,
    "agent": AgentSettings,
}
#: Flags even if `config_dir` has them: the image's variables would win, or its health check reads
#: them.
_ALWAYS: Final = ("bind", "client", "config_dir", "data_dir", "http_port", "log_format")
_DEFINITIONS: Final = consul.DEFINITIONS - {"config_entries"}


class Table(NamedTuple):
    """Settings in Consul's words. `directory` is "" unless they are from a file in a directory."""

    source: str
    content: dict[str, Any]
    directory: str = ""


@dataclass(frozen=True, kw_only=True)
class Start:
    """A start of raftreg.

    Attributes:
        words: The command and its flags.
        env: Variables for the settings without a flag.
        data_dir: "" for `dev`.
        files: Secrets to write before the start, by path.
        refusals: Reasons why this start does not replace Consul's.
    """

    words: list[str]
    env: dict[str, str]
    data_dir: str
    files: dict[Path, str]
    warnings: list[str]
    refusals: list[str]

    def __str__(self) -> str:
        env = (
            f"{name}={'...' if '_TOKENS_' in name else shlex.quote(text)}"
            for name, text in self.env.items()
        )
        return " ".join([*env, "raftreg", shlex.join(self.words)])


def translate(
    line: Line, tables: Sequence[Table], directories: Sequence[str], env: Mapping[str, str]
) -> Start:
    """Translate a start line.

    Args:
        line: The start line.
        tables: Its files and texts. Later ones win.
        directories: The directories among its paths. The process reads and reloads one of them.
        env: The environment, which may have further settings of raftreg.

    Raises:
        ConfigurationError: A setting is unknown, or its value can't be used.
    """
    tables = [*tables, Table("command line", line.settings)]
    is_server = [False, *(each.content["server"] for each in tables if "server" in each.content)]
    role = "dev" if line.is_dev else "server" if is_server[-1] else "agent"
    filled = [each.directory for each in tables if each.directory]
    defining = [each.directory for each in tables if each.directory and _defines(each)]
    config_dir = ["", *directories, *filled, *defining][-1]
    values, unused = _merged(role, tables)
    own = _merged(role, [each for each in tables if config_dir and each.directory == config_dir])
    values["config_dir"] = config_dir
    warnings = _with_defaults(role, values, line.home)
    files = {}
    if role == "server" and "encrypt" in unused:
        values["encrypt_key_file"] = str(Path(values.get("data_dir", ""), "encrypt.key"))
        files[Path(values["encrypt_key_file"])] = str(unused.pop("encrypt"))
    kind = _KINDS[role]
    given = Sources(kind, lambda text: None).read_all({}, env) | values
    lost = consul_unused.refusal(unused, built(kind, with_listeners(given, lambda text: None)))
    harmless = {name for name in unused if consul_unused.is_harmless(name, unused[name])}
    # The process itself reports the settings in `config_dir`.
    quiet = {*own[1], "server", "ui", "ui_config.enabled"}
    if ignored := sorted(harmless - quiet) + line.unread:
        warnings.append(f"without effect in raftreg: {', '.join(ignored)}")
    passed = {
        name: value
        for name, value in values.items()
        if name in _ALWAYS or value != own[0].get(name)
    }
    words, variables = _spelled(role, passed)
    return Start(
        words=words,
        env=variables,
        data_dir=values.get("data_dir", ""),
        files=files,
        warnings=warnings,
        refusals=[*_unsupported(role, values, tables), *filter(None, [lost])],
    )


def _merged(role: str, tables: Sequence[Table]) -> tuple[Values, dict[str, Any]]:
    """Return raftreg's settings, and Consul's without effect."""
    source = Sources(_KINDS[role], lambda text: None)
    values: Values = {}
    for table in tables:
        found = source.read_table(table.content, Path(table.source), may_define=True)
        for name, value in found.items():
            if name in values and name in {"join", "recursors"}:
                values[name] += value
            else:
                values[name] = values.get(name, {}) | value if isinstance(value, dict) else value
    return source.completed(values), source.unused


def _with_defaults(role: str, values: Values, home: str) -> list[str]:
    """Add Consul's defaults where raftreg has others. Return warnings about the differences."""
    if values.get("acl.enabled"):
        values.setdefault("acl.default_policy", "allow")
    if role == "dev":
        values.pop("data_dir", None)
    elif home:
        values.setdefault("data_dir", f"{home}/data")
    if role == "server":
        return _with_server_defaults(values, home)
    values.pop("raft_port", None)
    if home and not values.get("client"):
        values["client"] = "127.0.0.1"
    return []


def _with_server_defaults(values: Values, home: str) -> list[str]:
    """See `_with_defaults`. Agents call a server at its HTTP port, which Consul's do not."""
    warnings = []
    if home and not values.get("client"):
        values["client"] = "0.0.0.0"
        warnings.append("HTTP and DNS listen on 0.0.0.0 for agents; -client changes that")
    for name, usual, peer in (("http_port", 8500, "agent"), ("raft_port", 8300, "server")):
        if (port := values.get(name, usual)) not in {usual, -1}:
            warnings.append(
                f"-retry-join does not find the port {port}: other {peer}s need "
                f"`{peer} --join HOST:{port}`"
            )
    return warnings


def _defines(table: Table) -> bool:
    return any(key.lower() in _DEFINITIONS and value for key, value in table.content.items())


def _unsupported(role: str, values: Values, tables: Sequence[Table]) -> Iterator[str]:
    """Yield the refusals that concern several settings."""
    if role == "server" and not values.get("bootstrap_expect"):
        yield "every server needs -bootstrap-expect=N, with the number of servers"
    if role == "dev" and values.get("join"):
        yield "-dev joins no cluster: write -server -bootstrap-expect=N"
    for table in filter(_defines, tables):
        if not table.directory or table.directory != values["config_dir"]:
            yield (
                f"{table.source}: services and checks are read from one directory; move them to "
                f"a file in {values['config_dir'] or 'a -config-dir'}"
            )


def _spelled(role: str, values: Values) -> tuple[list[str], dict[str, str]]:
    """Return the command with flags, and variables for the settings without a flag."""
    hints = get_type_hints(_KINDS[role], include_extras=True)
    words, env = [role], {}
    for name, value in sorted(values.items()):
        flag = split_flag(hints[name])[1] if name in hints else None
        if isinstance(value, dict):
            texts = [f"{key}={each}" for key, each in value.items()]
        else:
            texts = list(map(str, value)) if isinstance(value, tuple) else [str(value)]
        if value in ("", None):
            continue
        if flag is None or isinstance(value, bool):
            env[env_name(name)] = ",".join(texts)
        else:
            words += [f"{flag.name or '--' + name.replace('_', '-')}={text}" for text in texts]
    return words, env
