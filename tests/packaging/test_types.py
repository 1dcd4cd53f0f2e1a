"""Types that are read at run time resolve on every supported Python."""

import importlib
import pkgutil
from typing import get_type_hints, is_typeddict

import msgspec

from raftreg.dataplane.client import Options

PACKAGES = ("raftreg", "raftreg_agent", "raftreg_cli")


def typed_dicts() -> list[type]:
    """Return every TypedDict that the product defines."""
    names = [
        each.name
        for package in map(importlib.import_module, PACKAGES)
        for each in pkgutil.walk_packages(package.__path__, f"{package.__name__}.")
    ]
    found = [
        value
        for name in names
        for value in vars(importlib.import_module(name)).values()
        if is_typeddict(value) and value.__module__ == name
    ]
    assert len(found) > 100
    return found


def test_msgspec_resolves_every_typed_dict():
    for shape in set(typed_dicts()) - {Options}:  # keyword arguments, which nothing decodes
        found = msgspec.inspect.type_info(shape)
        assert {field.name for field in found.fields} == set(get_type_hints(shape))
