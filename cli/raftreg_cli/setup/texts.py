"""The text of the settings files that `raftreg init` and `raftreg join` write. Pure."""

import json  # noqa: TID253 - msgspec refuses lone surrogates, which arguments may have
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from raftreg.config import is_wildcard
from raftreg.config.acl import LOOKUP_TOKEN
from raftreg.config.addresses import HTTPS_PORT_DEFAULT
from raftreg.config.authority import HTTPS_CA
from raftreg.config.processes import ProcessSettings
from raftreg.errors import ConfigurationError
from raftreg.schema.access.joining import Welcome
from raftreg_cli.setup.layout import KEY_FILE, MARK, Layout, Role

#: Values by the names of their settings, those in tables with a dot.
Values = dict[str, object]
METRICS_PORT: Final = 8510
SERVICES: Final = "services"
#: Tables whose keys the user chooses.
_MAPS: Final = ("node_meta.", "dns.service_ttl.")
_DOMAIN_DEFAULT: Final = ProcessSettings().dns.domain


def settings_values(layout: Layout, welcome: Welcome, chosen: Mapping[str, object]) -> Values:
    """Return the settings of a host.

    Args:
        layout: Its directories.
        welcome: Describes the cluster, and the role of the host.
        chosen: Settings from the command line, with `node`. They win over all others.
    """
    config = layout.config
    values: Values = {
        "node": chosen["node"],
        "datacenter": welcome.datacenter,
        "data_dir": layout.data,
        "config_dir": config / SERVICES,
        "join": welcome.raft if welcome.server else welcome.https,
    }
    if welcome.server:
        bind = str(chosen.get("bind", "::"))
        values |= {"encrypt_key_file": config / KEY_FILE} if welcome.has_key else {}
        values |= {
            "authority_dir": config,
            "https_port": HTTPS_PORT_DEFAULT,
            "https_listen": ["::" if is_wildcard(bind) else bind],
            "acl.enabled": True,
            "acl.enforce": True,
            "acl.default_token_file": config / LOOKUP_TOKEN,
            "backup.dir": layout.data / "backups",
        }
    else:
        values |= {
            "tls.outgoing": True,
            "tls.ca_file": config / HTTPS_CA,
            "acl.agent_token_file": config / Role.AGENT.token_file,
            "acl.config_file_service_registration_token_file": config / Role.AGENT.token_file,
            "acl.default_token_file": config / LOOKUP_TOKEN,
        }
    if config != layout.data:  # other containers reach an agent in a container by its network
        values["acl.default_token_local"] = True
    if layout.has_systemd:  # hosts in directories may share a machine
        values["metrics_port"] = METRICS_PORT
    if welcome.domain != _DOMAIN_DEFAULT:
        values["dns.domain"] = welcome.domain
    return values | dict(chosen)


def settings_text(values: Values, sample: Path) -> str:
    """Return a settings file. Its tables are written as names with dots, so lines can be added."""
    header = f"{MARK} You may edit it: it is never written again.\n# All settings: {sample}\n"
    header += "# Write the settings of a table such as [acl] with dots: acl.NAME = VALUE.\n"
    return header + toml_lines(dict(sorted(values.items(), key=lambda item: "." in item[0])))


def client_text(layout: Layout, role: Role, settings: ProcessSettings) -> str:
    """Return `client.toml`."""
    header = f"{role.claim}; their options and variables go first.\n"
    return header + toml_lines(
        {
            "http_addr": settings.local_http,
            "ca_file": layout.config / HTTPS_CA,
            "tls_server_name": settings.server_name,
            "token_file": layout.config / role.token_file,
        }
    )


def parsed_pairs(pairs: Sequence[str]) -> Values:
    """Parse `NAME=VALUE`. A value is TOML if it can be read so, and otherwise a text.

    Raises:
        ConfigurationError: A pair has another form, or names the data directory.
    """
    values: Values = {}
    for pair in pairs:
        name, equals, text = pair.partition("=")
        name = _normalized(name.strip())
        if not (name and equals):
            raise ConfigurationError(f"--set {name}: write NAME=VALUE, as in http_port=18500")
        if name == "data_dir":
            raise ConfigurationError("--set data_dir: use --dir, or mount the disk at its place")
        try:
            value = tomllib.loads(f"value = {text}")["value"]
        except tomllib.TOMLDecodeError, RecursionError:
            value = text
        is_text = name.startswith("node_meta.") and not isinstance(value, str)
        values[name] = text if is_text else value
    return values


def _normalized(name: str) -> str:
    """Write the name of a setting as files do. The key in one of `_MAPS` stays as it is."""
    plain = name.replace("-", "_").lower()
    table = _map_of(plain)
    return table + name[len(table) :] if table else plain


def _map_of(name: str) -> str:
    return next(filter(name.startswith, _MAPS), "")


def differing(chosen: Mapping[str, object], written: object) -> list[str]:
    """Return the names of the chosen settings that a decoded file lacks, or sets otherwise."""

    def value_of(name: str) -> object:
        found = written
        for part in _parts(name):
            found = found.get(part) if isinstance(found, dict) else None
        return found

    return [name for name, value in chosen.items() if value_of(name) != value]


def toml_lines(values: Values) -> str:
    """Return settings as lines of TOML."""
    return "".join(f"{_key(name)} = {_value(value)}\n" for name, value in values.items())


def _parts(name: str) -> list[str]:
    return name.split(".", _map_of(name).count(".") or -1)


def _key(name: str) -> str:
    return ".".join(
        part if part.isascii() and part.isidentifier() else _value(part) for part in _parts(name)
    )


def _value(value: object) -> str:
    if isinstance(value, dict):
        return f"{{ {', '.join(f'{_value(k)} = {_value(v)}' for k, v in value.items())} }}"
    # JSON is TOML for texts, numbers and lists, except that TOML forbids the character DEL.
    return json.dumps(value, ensure_ascii=False, default=str).replace("\x7f", "\\u007f")
