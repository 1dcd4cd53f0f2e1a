"""Differences and versions of configuration entries, as text and as JSON. Pure."""

from collections.abc import Mapping
from typing import Any

from msgspec import UNSET

from raftreg.core.config.entry_diff import Difference
from raftreg_cli.output import json_text


def difference_line(difference: Difference) -> str:
    """Return `+ PATH NEW`, `- PATH OLD` or `PATH OLD -> NEW`."""
    path, old, new = difference
    if old is UNSET:
        return f"+ {path} {_value(path, new)}"
    if new is UNSET:
        return f"- {path} {_value(path, old)}"
    return f"{path} {_value(path, old)} -> {_value(path, new)}"


def _value(path: str, value: Any) -> str:
    """Return JSON. A source lacks its name, and is only its action if it has no other field."""
    if isinstance(value, dict) and path == f"Sources[{value.get('Name')}]":
        value = {field: each for field, each in value.items() if field != "Name"}
        if value.keys() == {"Action"}:
            return str(value["Action"])
    return json_text(value, indent=0)


def difference_json(difference: Difference) -> dict[str, Any]:
    """Return `Path`, and those of `Old` and `New` that exist."""
    pairs = zip(("Path", "Old", "New"), difference, strict=True)
    return {name: value for name, value in pairs if value is not UNSET}


def when(version: Mapping[str, Any]) -> str:
    """Return the time of a version in UTC, without fractions of a second."""
    return str(version.get("Time", "-")).partition(".")[0].removesuffix("Z").replace("T", " ")
