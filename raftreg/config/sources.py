"""Reads settings by name from files, environment variables and flags."""

import difflib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NoReturn, get_type_hints

import msgspec

from raftreg.config import consul, consul_unused
from raftreg.config.fields import split_flag
from raftreg.config.files import decoded_file, definition_files, is_toml
from raftreg.config.listeners import ADDRESS_SETTINGS, address_value
from raftreg.config.processes import AgentSettings, ProcessSettings, ServerSettings
from raftreg.config.values import converted
from raftreg.errors import ConfigurationError

ENV_PREFIX = "RAFTREG_"
#: `client` of servers and agents unless another source sets it. Sidecars do not read it.
DEFAULT_CLIENT_VARIABLE = "RAFTREG_DEFAULT_CLIENT"
#: Starts of the values that Kubernetes gives to NAME_PORT for each Service NAME ("service links").
_LINKS = ("tcp://", "udp://", "sctp://")
_MISPLACED = "a setting of this name belongs above the first table"

#: Settings by name, those of nested structs with a dot (`dns.domain`).
Values = dict[str, Any]


def env_name(field: str) -> str:
    """Return the environment variable of a field."""
    return ENV_PREFIX + field.replace(".", "_").upper()


class Sources:
    """Reader of the files, variables and flags that hold settings of a process.

    Args:
        kind: The settings struct.
        warn: Called with a sentence for each file that holds harmless settings without effect.

    Attributes:
        known: Types of all settings by name.
        consuls: Names of the settings that are set in the agent files of Consul read so far.
            These are the files in `config_dir`, and HCL or JSON with a name that only Consul has.
        unused: Settings without effect in the files read so far, with their values.
            `consul_unused` decides whether a process starts without them.
    """

    def __init__(self, kind: type, warn: Callable[[str], None]) -> None:
        self.known = dict(_types(kind))
        self.known.pop("found_address", None)
        self.consuls: set[str] = set()
        self.unused: dict[str, Any] = {}
        self._tables = {name.partition(".")[0] for name in self.known if "." in name}
        self._takes_consul = issubclass(kind, ProcessSettings)
        self._is_server = not issubclass(kind, AgentSettings)
        self._warn = warn

    def read_all(
        self, flags: Mapping[str, object], env: Mapping[str, str], *files: Path | None
    ) -> Values:
        """Read the settings of all sources; see `load`. An empty address counts as not given.

        Of several files the first one wins.
        """
        values: Values = {}
        for file in filter(None, files):
            values = self._read(file, may_define=False) | values
        values |= self._variables(env)
        for name, value in flags.items():
            if value is not None and value != ():
                values[name] = self._converted(name, value, f"--{name.replace('_', '-')}")
        beside = self._defaults(env)
        for path in _definition_files(values.get("config_dir", "")):
            beside |= self._read(path, may_define=True)
        values = beside | values
        found = self.completed(values).items()
        return {name: value for name, value in found if value or name not in ADDRESS_SETTINGS}

    def completed(self, values: Values) -> Values:
        """Add the defaults that follow from Consul's files to the values of all sources."""
        if zone := values.pop(consul.ZONE, None):
            values["node_meta"] = zone | values.get("node_meta", {})
        is_consuls = self.consuls & {"acl.default_policy", "acl_default_policy"}
        denies = values.get("acl.enabled") and values.get("acl.default_policy") == "deny"
        if is_consuls and denies and self._is_server:  # in Consul it also denies calls
            values.setdefault("default_intention_policy", "deny")
        return values

    def _variables(self, env: Mapping[str, str]) -> Values:
        """Read the settings in the environment, without the service links of Kubernetes."""
        values: Values = {}
        for name in self.known:
            if (variable := env_name(name)) in env:
                text = env[variable].removesuffix("\r")  # from a file of variables with CRLF
                if not (name.endswith("port") and text.startswith(_LINKS)):
                    values[name] = self._converted(name, text, variable, is_text=True)
        return values

    def _defaults(self, env: Mapping[str, str]) -> Values:
        """Read the default that an image sets for servers and agents."""
        text = env.get(DEFAULT_CLIENT_VARIABLE, "")
        if not (text and self._takes_consul):
            return {}
        return {"client": self._converted("client", text, DEFAULT_CLIENT_VARIABLE, is_text=True)}

    def _converted(self, name: str, value: object, source: str, *, is_text: bool = False) -> Any:
        """Convert a value to the type of its setting; see `converted`."""
        if self._takes_consul and name in ADDRESS_SETTINGS:
            try:
                value, is_text = address_value(name, value), False
            except ConfigurationError as problem:
                raise ConfigurationError(f"{source}: {problem.message}") from problem
        return converted(value, self.known[name], source, is_text=is_text)

    def _read(self, path: Path, *, may_define: bool) -> Values:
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
        return self.read_table(table, path, may_define=may_define)

    def read_table(self, table: Mapping[str, Any], path: Path, *, may_define: bool) -> Values:
        """Read the settings in the decoded content of a file; see `_read`."""
        leaves = sorted(self._leaves(table), key=lambda leaf: not consul.is_default(leaf[0]))
        toml = is_toml(str(path), by_default=not may_define)
        if toml:
            self._check_node_meta(table.get("node_meta"), path)
        values = self._values(leaves, path, may_define=may_define)
        if not toml and (may_define or _shows_consul(name for name, _ in leaves)):
            self.consuls.update(name for name, value in leaves if value)
            self._as_consul_means(values, path)
        return values

    def _as_consul_means(self, values: Values, path: Path) -> None:
        """Change or report the values of Consul's file that mean something else here."""
        # Agents have certificates of this CA, too, and could become servers with them.
        for name in consul.CERTIFICATES:
            values.pop(name, None)
        if (datacenter := values.get("datacenter", "")) != datacenter.lower():
            self._warn(
                f"{path}: datacenter: Consul turns {datacenter} into {datacenter.lower()}, raftreg "
                "keeps the spelling in its responses; both spellings name the same datacenter"
            )

    def _check_node_meta(self, meta: object, path: Path) -> None:
        """Report settings that were written below `[node_meta]`; an error if one is no text."""
        for name, value in meta.items() if isinstance(meta, dict) else ():
            if name not in self.known:
                continue
            if not isinstance(value, str):
                raise ConfigurationError(f"{name} in [node_meta] of {path}: {_MISPLACED}")
            if name not in {"node", "datacenter"}:  # these are usual as metadata
                self._warn(f"{path}: {name} in [node_meta] is metadata; {_MISPLACED}")

    def _values(self, leaves: list[tuple[str, Any]], path: Path, *, may_define: bool) -> Values:
        """Convert the settings of a file, and report those without effect; see `_read`."""
        values: Values = {}
        unused = {}
        for name, value in leaves:
            is_definition = name in consul.DEFINITIONS and self._takes_consul
            found = {} if is_definition else self._settings(name, value, path)
            values |= found
            if is_definition and name != "config_entries":
                if not may_define:
                    self._warn(f"{path}: {name}: definitions are read from `config_dir`")
            elif value and (not found or name in consul.ALSO_FOR_RAFT):
                unused[name] = value
        if self._is_server:
            unused.pop("server", None)
        self.unused |= unused
        if names := sorted(
            name for name in unused if consul_unused.is_harmless(name, unused[name])
        ):
            self._warn(f"{path}: settings without effect: {', '.join(names)}")
        return values

    def _settings(self, name: str, value: Any, path: Path) -> Values:
        """Convert one setting of a file; {} when it has no effect.

        Raises:
            ConfigurationError: The name is unknown, or the value can't be used.
        """
        if name == consul.ZONE and value and self._takes_consul:
            return {name: self._converted("node_meta", {"zone": value}, f"{name} in {path}")}
        # `server` is set by the process itself, for the agent inside a server.
        if name in self.known and name != "server" and not self._is_consuls(name):
            return {name: self._converted(name, value, f"{name} in {path}")}
        table, _, field = name.partition(".")
        if table in self._tables and field in self.known and not self._is_consuls(name):
            raise ConfigurationError(f"{field} in [{table}] of {path}: {_MISPLACED}")
        if not self._takes_consul or not (consul.has_rule(name) or consul.is_known(name)):
            self._refuse(name, path)
        try:
            found = consul.translated(name, value)
        except ConfigurationError as problem:
            raise ConfigurationError(f"{name} in {path}: {problem.message}") from problem
        return {
            ours: self._converted(ours, each, f"{name} in {path}")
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


def _shows_consul(names: Iterable[str]) -> bool:
    """Return whether one of the names in a file is a setting of Consul, and none of raftreg."""
    others = set(names) - dict(_types(ServerSettings)).keys()
    return any(consul.has_rule(name) or consul.is_known(name) for name in others)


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
