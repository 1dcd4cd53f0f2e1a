"""The public surface: commands, routes, settings, metrics, Python names."""

import importlib
import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any, get_type_hints

import click
import msgspec

from raftreg.config import AgentSettings, DevSettings, ServerSettings
from raftreg_cli.main import cli

Surface = dict[str, Any]
#: The modules that programs may import, as docs/reference/python.md lists them.
PUBLIC_MODULES = (
    "raftreg.client",
    "raftreg.client.sync",
    "raftreg.dataplane.client",
    "raftreg.dataplane.client.sync",
    "raftreg.dataplane.telemetry.observer",
    "raftreg.errors",
    "raftreg.service",
    "raftreg.service.httpx",
    "raftreg.service.pytest",
    "raftreg.service.requests",
)


def surface(openapi: Surface, metrics: str) -> Surface:
    """Collect the surface of this version.

    Args:
        openapi: The description of the HTTP API.
        metrics: The metrics page in Prometheus's text format.
    """
    return {
        "commands": dict(_commands(cli, "raftreg")),
        "routes": {path: _methods(each) for path, each in openapi["paths"].items()},
        "schemas": sorted(openapi["components"]["schemas"]),
        "settings": {
            kind.__name__: sorted(_settings(kind))
            for kind in (AgentSettings, ServerSettings, DevSettings)
        },
        "metrics": sorted(set(re.findall(r"^# TYPE (\w+)", metrics, re.MULTILINE))),
        "python": {name: _module(name) for name in PUBLIC_MODULES},
    }


def missing(old: object, new: object, place: str = "") -> Iterator[str]:
    """Yield what an older surface has and the new one lacks; additions are fine."""
    if isinstance(old, dict):
        for name, value in old.items():
            here = f"{place} {name}".strip()
            if isinstance(new, dict) and name in new:
                yield from missing(value, new[name], here)
            else:
                yield here
    elif isinstance(old, list) and isinstance(new, list):
        yield from (f"{place}: {value}" for value in old if value not in new)
    elif old != new:
        yield f"{place}: {old} became {new}"


def _commands(command: click.Command, path: str) -> Iterator[tuple[str, Surface]]:
    options = [each for each in command.params if isinstance(each, click.Option)]
    yield (
        path,
        {
            "flags": sorted(
                flag for each in options for flag in (*each.opts, *each.secondary_opts)
            ),
            "arguments": len(command.params) - len(options),
        },
    )
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            assert below is not None
            yield from _commands(below, f"{path} {name}")


def _methods(operations: Surface) -> dict[str, list[str]]:
    return {
        method: sorted(each.get("name", each.get("$ref")) for each in found.get("parameters", []))
        for method, found in operations.items()
        if method != "parameters"
    }


def _settings(kind: type) -> Iterator[str]:
    for name, hint in get_type_hints(kind).items():
        if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
            yield from (f"{name}.{below}" for below in _settings(hint))
        else:
            yield name


def _module(name: str) -> Surface:
    """Describe the names in `__all__`; without it, all public classes and functions of raftreg."""
    module = importlib.import_module(name)
    own = [
        each
        for each, value in vars(module).items()
        if not each.startswith("_") and getattr(value, "__module__", "").startswith("raftreg.")
    ]
    return {each: _parameters_of(getattr(module, each)) for each in getattr(module, "__all__", own)}


def _parameters_of(value: object) -> Surface:
    if not inspect.isclass(value):
        return {"()": _parameters(value)} if callable(value) else {}
    found: Surface = {
        name: _parameters(method)
        for name, method in inspect.getmembers(value, callable)
        if not name.startswith("_") or name == "__init__"
    }
    return {**found, "fields": sorted(getattr(value, "__struct_fields__", ()))}


def _parameters(function: Callable[..., object]) -> list[str]:
    try:
        names = inspect.signature(function).parameters
    except ValueError:  # written in C
        return []
    return [name for name in names if name not in {"self", "args", "kwargs"}]
