"""The reference of the settings of servers, agents and proxies, made from their classes.

The meaning of a setting is the help of its flag, followed by its entry under `Attributes:` in the
docstring of its class. An entry that begins with "Internal:" keeps a field off the page.
"""

import json
from collections.abc import Iterator
from typing import Annotated, Any, Final, Literal, get_args, get_origin, get_type_hints

import msgspec

from raftreg.config import AgentSettings, DevSettings, ServerSettings, env_name
from raftreg.config.fields import is_duration, split_flag
from raftreg.config.processes import ProcessSettings
from raftreg.dataplane.edge.settings import EdgeSettings
from raftreg.dataplane.sidecar.settings import SidecarSettings
from tests.docs.reference import markdown as md

PAGE: Final = md.REFERENCE / "settings.md"
_Kind = type[msgspec.Struct]
_TYPES: Final = {str: "text", bool: "boolean", int: "integer", float: "number"}
_INTRODUCTION: Final = """\
This page lists every setting of servers, agents, sidecars and edges. Each one is a key of the
settings file and an environment variable, and some also have a flag. `dns.domain` is the key
`domain` in the table `[dns]`.
A duration is a number of seconds, or a text with a unit: `90`, `"1m30s"`.
[Configuration](configuration.md) explains the files and which source wins. [Mesh
settings](mesh-settings.md) has the timeouts, retries and limits of calls between services."""


def page() -> str:
    """Return the reference of the settings."""
    shared = _fields(ProcessSettings)
    agents, servers, dev = (
        [name for name in _fields(kind) if name not in shared]
        for kind in (AgentSettings, ServerSettings, DevSettings)
    )
    sections = {
        "Servers and agents": [
            md.wrapped(
                f"`raftreg dev` takes these settings, too, and also {md.codes(dev)}. It needs "
                "neither `data_dir` nor `join`, and has `chaos.enabled` and `chaos.open` on."
            ),
            _entries(AgentSettings, shared),
        ],
        "Agents only": [_entries(AgentSettings, agents)],
        "Servers only": [_entries(ServerSettings, servers)],
        **dict(_tables(ServerSettings, "")),
        "Sidecars": [
            "Settings of [`raftreg proxy`](../guides/sidecar.md) and "
            "[`raftreg envoy`](../guides/envoy.md).",
            _entries(SidecarSettings, _fields(SidecarSettings)),
        ],
        "Edges": [
            "Settings of [`raftreg edge run`](../guides/edge.md).",
            _entries(EdgeSettings, _fields(EdgeSettings)),
        ],
    }
    blocks = [md.wrapped(_INTRODUCTION), md.bullets(map(md.link, sections))]
    for title, section in sections.items():
        blocks += [f"## {title}", *section]
    return md.document("Settings", blocks)


def _fields(kind: _Kind) -> list[str]:
    return list(kind.__struct_fields__)


def _is_table(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, msgspec.Struct)


def _tables(kind: _Kind, above: str) -> Iterator[tuple[str, list[str]]]:
    """Yield heading and blocks of each table in a class, and of the tables in those."""
    for name, hint in get_type_hints(kind).items():
        if _is_table(hint):
            text, _ = md.split_docstring(hint.__doc__)
            if not above and name not in _fields(AgentSettings):
                text += " Agents do not have this table."
            prefix = f"{above}{name}."
            yield (
                f"`[{above}{name}]`",
                [*md.paragraphs(text), _entries(hint, _fields(hint), prefix)],
            )
            yield from _tables(hint, prefix)


def _entries(kind: _Kind, names: list[str], prefix: str = "") -> str:
    """Return the list of some settings of a class, without tables and internal fields."""
    hints = get_type_hints(kind, include_extras=True)
    texts: dict[str, str] = {}
    for base in reversed(kind.__mro__):
        texts |= md.split_docstring(base.__doc__)[1]
    fields = {field.name: field for field in msgspec.structs.fields(kind)}
    return "\n".join(
        _entry(prefix + name, hints[name], fields[name], texts.get(name, ""))
        for name in names
        if not _is_table(hints[name]) and not texts.get(name, "").startswith("Internal:")
    )


def _entry(name: str, annotated: Any, field: msgspec.structs.FieldInfo, text: str) -> str:
    """Return the item of a setting: its meaning, and below that its type, default and names."""
    hint, flag = split_flag(annotated)
    default, names = _default(field), [env_name(name)]
    if flag is not None:
        text = f"{flag.help.removesuffix(' Repeatable.')} {text}"
        default = md.inline(flag.default) or default
        names.insert(0, flag.name or f"--{name.replace('_', '-')}")
    meaning = f"**`{name}`**: {md.inline(md.required(text, name))}<br>"
    kind = _type(hint)
    facts = f"{kind[0].upper()}{kind[1:]}. Default: {default}. {md.codes(names)}"
    return f"{md.wrapped(meaning, '- ')}\n{md.wrapped(facts, '  ')}"


def _default(field: msgspec.structs.FieldInfo) -> str:
    """Return a default as a settings file would have it."""
    value = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    if value is None:
        return "not set"
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return f"`{json.dumps(value)}`{_in_units(field.name, value)}"


def _in_units(name: str, value: object) -> str:
    """Return the unit of a duration, or a large value in a larger unit, such as " (6 h)"."""
    if name.endswith("_s") and isinstance(value, int | float) and 0 < value <= 3600:
        return " (seconds)"
    units = {" MiB": 1 << 20} if "_bytes" in name else {}
    if name.endswith("_s"):
        units = {" days": 86_400, " h": 3600}
    for unit, size in units.items():
        if isinstance(value, int) and value > size and value % size == 0:
            return f" ({value // size:,}{unit})"
    return ""


def _type(hint: Any) -> str:
    """Describe a type in words."""
    origin, arguments = get_origin(hint), get_args(hint)
    if type(None) in arguments:
        return _type(next(each for each in arguments if each is not type(None)))
    if origin is Annotated:
        return "duration" if is_duration(hint) else _type(arguments[0]) + _bounds(arguments[1])
    if origin is Literal:
        return f"one of {md.codes(arguments)}"
    if origin is tuple:
        return f"{'list' if arguments[-1] is ... else 'pair'} of {_plural(arguments[0])}"
    if origin is dict:
        return f"table of {_plural(arguments[1])}"
    return _TYPES[hint]


def _bounds(meta: msgspec.Meta) -> str:
    if meta.description:
        return f" ({md.inline(meta.description)})"
    if meta.max_length:
        return f" of at most {meta.max_length} characters"
    if meta.le == 65_535:  # a port; each says itself whether -1 or 0 is allowed
        return ""
    return f" from {meta.ge}" + ("" if meta.le is None else f" to {meta.le:,}")


def _plural(hint: Any) -> str:
    first, _, rest = _type(hint).partition(" ")
    return rest.removeprefix("of ") if first == "one" else f"{first}s {rest}".strip()
