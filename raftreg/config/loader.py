"""Load settings: flags override the environment, which overrides files.

A field of a settings struct is at once a flag (`--http-port`), an environment variable
(`RAFTREG_HTTP_PORT`) and a key of the settings file (`http_port`, or `http-port`); a field of a
nested struct is `RAFTREG_DNS_ONLY_PASSING` and `only_passing` in the table `[dns]`. Lists are
separated by commas or spaces in a variable, and so are tables (`web=30,*=5`). Durations (`_s`) are
numbers of seconds or texts with a unit, sizes (`_bytes`) numbers of bytes.

Files are TOML, HCL or JSON. Servers and agents also understand the settings of Consul's agent files
(`raftreg.config.consul`), in the settings file and beside the definitions in `config_dir`.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NoReturn, TypeVar, get_type_hints

import msgspec

from raftreg.config import consul
from raftreg.config.addresses import is_wildcard, only_address, split_host_port
from raftreg.config.fields import split_flag
from raftreg.config.files import decoded_file, definition_files
from raftreg.config.processes import (
    HTTP_PORT_DEFAULT,
    RAFT_PORT_DEFAULT,
    AgentSettings,
    ProcessSettings,
    ServerSettings,
)
from raftreg.config.tls import check_listeners
from raftreg.config.values import converted
from raftreg.errors import ConfigurationError

ENV_PREFIX = "RAFTREG_"

_S = TypeVar("_S", bound=msgspec.Struct)
_T = TypeVar("_T", bound=ProcessSettings)
#: Settings by name, those of nested structs with a dot (`dns.domain`).
Values = dict[str, Any]


def load(
    kind: type[_S],
    *,
    flags: Mapping[str, object],
    env: Mapping[str, str],
    file: Path | None = None,
    warn: Callable[[str], None] = lambda text: None,
) -> _S:
    """Build the settings of a process.

    Args:
        kind: One of the structs above, or another of the same form.
        flags: Field to value as given on the command line; None and () mean not given.
        env: Environment; only names that begin with `RAFTREG_` are read.
        file: Settings file; None reads none.
        warn: Called with a sentence for each file that holds settings without effect.

    Raises:
        ConfigurationError: A value can't be used; the text names it and where it came from.
    """
    source = _Files(kind, warn)
    values = source.read(file, may_define=False) if file else {}
    values |= _from_environment(source.known, env) | _from_flags(source.known, flags)
    beside: Values = {}
    for path in _definition_files(values.get("config_dir", "")):
        beside |= source.read(path, may_define=True)
    settings = _built(kind, beside | values)
    return _checked(settings) if isinstance(settings, ProcessSettings) else settings


def env_name(field: str) -> str:
    """Return the environment variable of a field."""
    return ENV_PREFIX + field.replace(".", "_").upper()


def is_setting(name: str) -> bool:
    """Return whether a name at the top of a file is a setting of raftreg or Consul."""
    name = name.replace("-", "_").lower()
    return name in consul.TOP or name in ServerSettings.__struct_fields__


class _Files:
    """Reader of the files that hold settings of a process.

    Args:
        kind: The settings struct.
        warn: Called with a sentence for each file that holds settings without effect.

    Attributes:
        known: Types of all settings by name.
    """

    def __init__(self, kind: type, warn: Callable[[str], None]) -> None:
        self.known = dict(_types(kind))
        self._tables = {name.partition(".")[0] for name in self.known if "." in name}
        self._takes_consul = issubclass(kind, ProcessSettings)
        self._is_server = not issubclass(kind, AgentSettings)
        self._warn = warn

    def read(self, path: Path, *, may_define: bool) -> Values:
        """Read the settings of a file.

        Args:
            path: The file.
            may_define: The file may also have services and checks, which are read elsewhere.

        Raises:
            ConfigurationError: The file can't be read, or has an unknown setting.
        """
        table = decoded_file(path, toml=not may_define)
        if not isinstance(table, dict):
            raise ConfigurationError(f"{path} must hold settings, not a list")
        values: Values = {}
        unused = []
        for name, value in sorted(
            self._leaves(table), key=lambda leaf: not consul.is_default(leaf[0])
        ):
            if name in consul.DEFINITIONS and self._takes_consul:
                unused += [] if may_define else [name]
            elif found := self._settings(name, value, path):
                values |= found
            elif value and not (name == "server" and self._is_server):
                unused.append(name)
        for text in consul.warnings(unused):
            self._warn(f"{path}: {text}")
        return values

    def _settings(self, name: str, value: Any, path: Path) -> Values:
        """Convert one setting of a file; {} when it has no effect.

        Raises:
            ConfigurationError: The name is unknown, or the value can't be used.
        """
        # `server` is set by the process itself, for the agent inside a server.
        if name in self.known and name != "server" and not self._is_consuls(name):
            return {name: converted(value, self.known[name], f"{name} in {path}")}
        if not self._takes_consul or not (consul.has_rule(name) or consul.is_known(name)):
            self._refuse(name, path)
        try:
            found = consul.translated(name, value)
        except ConfigurationError as problem:
            raise ConfigurationError(f"{name} in {path}: {problem.message}") from problem
        return {
            ours: converted(each, self.known[ours], f"{name} in {path}")
            for ours, each in found.items()
            if ours in self.known
        }

    def _leaves(self, table: Mapping[str, Any], above: str = "") -> Iterator[tuple[str, Any]]:
        """Iterate over settings by name. Names of settings in tables and blocks have dots."""
        for key, value in table.items():
            name = above + key.replace("-", "_").lower()
            blocks = value if isinstance(value, list) else [value]
            is_setting = name in self.known or self._is_consuls(name) or name in consul.DEFINITIONS
            if not is_setting and blocks and all(isinstance(block, dict) for block in blocks):
                for block in blocks:
                    yield from self._leaves(block, f"{name}.")
            else:
                yield name, value

    def _is_consuls(self, name: str) -> bool:
        """Return whether Consul's rules apply to the value of a setting."""
        return self._takes_consul and consul.has_rule(name)

    def _refuse(self, name: str, path: Path) -> NoReturn:
        """Raise the error for an unknown name."""
        table, _, field = name.rpartition(".")
        if name in self._tables:
            raise ConfigurationError(f"{name} in {path}: write a table, [{name}]")
        place = f"in [{table}] of {path}" if table else f"in {path}"
        known = [each.rpartition(".")[2] for each in self.known if each.rpartition(".")[0] == table]
        near = difflib.get_close_matches(field, known, n=1)
        hint = f"; did you mean {near[0]!r}?" if near else ""
        raise ConfigurationError(f"unknown setting {field!r} {place}{hint}")


def _definition_files(directory: str) -> list[Path]:
    """List the files of `config_dir`; none if it can't be read, which the agent reports."""
    try:
        return definition_files(Path(directory)).read if directory else []
    except ConfigurationError:
        return []


def _types(kind: type, above: str = "") -> Iterator[tuple[str, Any]]:
    """Iterate over the settings of a struct and of the structs in it, with their types."""
    for name, hint in get_type_hints(kind, include_extras=True).items():
        if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
            yield from _types(hint, f"{above}{name}.")
        else:
            yield above + name, split_flag(hint)[0]


def _from_environment(known: Mapping[str, Any], env: Mapping[str, str]) -> Values:
    """Return the settings that the environment has, converted to their types."""
    named = {name: env_name(name) for name in known}
    return {
        name: converted(env[variable], known[name], variable, is_text=True)
        for name, variable in named.items()
        if variable in env
    }


def _from_flags(known: Mapping[str, Any], flags: Mapping[str, object]) -> Values:
    """Return the settings that were given as flags, converted to their types."""
    return {
        name: converted(value, known[name], f"--{name.replace('_', '-')}")
        for name, value in flags.items()
        if value is not None and value != ()
    }


def _built(kind: type[_S], values: Values, above: str = "") -> _S:
    """Build a struct, and the structs in it, from values by name."""
    own: dict[str, Any] = {}
    for name, hint in get_type_hints(kind, include_extras=True).items():
        if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
            own[name] = _built(hint, values, f"{above}{name}.")
        elif above + name in values:
            own[name] = values[above + name]
    return kind(**own)


def _checked(settings: _T) -> _T:
    """Check the rules that concern several settings or the form of an address.

    Returns:
        The settings, with the address for other hosts if `bind` means all interfaces.

    Raises:
        ConfigurationError: A rule is broken.
    """
    for field in ("bind", "advertise", "client"):
        if _has_port(getattr(settings, field)):
            raise ConfigurationError(f"{field} takes an address without a port")
    if is_wildcard(settings.bind) and not settings.advertise:
        settings = msgspec.structs.replace(settings, advertise=only_address(settings.bind))
    http = settings.http
    check_listeners(settings.http_port, settings.https_port, http.unix_socket, settings.tls)
    if settings.lease_ttl_s <= settings.renew_s:
        raise ConfigurationError(
            f"lease_ttl_s ({settings.lease_ttl_s:g}) must be longer than renew_s "
            f"({settings.renew_s:g}): a lease is renewed before it ends"
        )
    if isinstance(settings, ServerSettings):
        _check_server(settings)
    elif isinstance(settings, AgentSettings):
        _check_agent(settings)
    return settings


def _has_port(address: str) -> bool:
    return re.fullmatch(r"(\[.*\]|[^:]*):\d+", address) is not None


def _check_server(settings: ServerSettings) -> None:
    """Check the settings of a server. Raises `ConfigurationError`."""
    _require_data_dir(settings)
    shortest, longest = settings.election_timeout_s
    if longest < shortest:
        raise ConfigurationError(
            f"election_timeout_s ({shortest:g}, {longest:g}): the first value is the larger one"
        )
    tls = (settings.ca_file, settings.cert_file, settings.key_file)
    if any(tls) and not all(tls):
        raise ConfigurationError("mutual TLS needs all of ca_file, cert_file and key_file")
    if any(tls) and settings.encrypt_key_file:
        raise ConfigurationError("set encrypt_key_file or certificates, not both")
    for address in settings.join:
        split_host_port(address, RAFT_PORT_DEFAULT)


def _check_agent(settings: AgentSettings) -> None:
    """Check the settings of an agent. Raises `ConfigurationError`."""
    _require_data_dir(settings)
    for address in settings.join:
        split_host_port(address, HTTP_PORT_DEFAULT)


def _require_data_dir(settings: ProcessSettings) -> None:
    """Require a data directory that is not Consul's. Raises `ConfigurationError`."""
    if not settings.data_dir:
        raise ConfigurationError(
            "a data directory is required: set --data-dir DIR, RAFTREG_DATA_DIR or `data_dir`"
        )
    # An agent file of Consul has Consul's directory, which must stay usable for a rollback.
    if _is_consuls(Path(settings.data_dir)):
        raise ConfigurationError(
            f"{settings.data_dir} holds data of Consul: name another directory with --data-dir"
        )


def _is_consuls(directory: Path) -> bool:
    """Return whether Consul has kept its data in a directory; False if it can't be read."""
    try:
        return (directory / "serf").exists() or (directory / "raft" / "raft.db").exists()
    except OSError:
        return False
