"""Finds the long durations in the source, and the time fields of the stored rows."""

import ast
import importlib
import re
from datetime import timedelta
from pathlib import Path

import msgspec

import raftreg
import raftreg_agent
import raftreg_cli
from raftreg.core.snapshots.tables import Table

HOUR_S = 3600
_UNITS_S = {"s": 1, "ms": 0.001, "hours": HOUR_S, "days": 24 * HOUR_S}
_UNIT = re.compile(r"(?<!_per)_(s|ms|hours|days)(_max|_min)?$", re.IGNORECASE)
_TIME_FIELD = re.compile(r"_(s|ms|at|until|after|before|since)(_max|_min)?$|expire")


def long_durations():
    """Return "module.name" of each constant and default field that is an hour or more."""
    found = set()
    for package in (raftreg, raftreg_agent, raftreg_cli):
        root = Path(package.__file__).parent
        for path in root.rglob("*.py"):
            parts = path.relative_to(root.parent).with_suffix("").parts
            module = ".".join(parts).removesuffix(".__init__")
            for name, value in _assignments(ast.parse(path.read_text())):
                if _seconds(module, name, value) >= HOUR_S:
                    found.add(f"{module.partition('.')[2]}.{name}")
    return found


def _assignments(scope):
    for node in scope.body:
        match node:
            case ast.ClassDef():
                yield from _assignments(node)
            case ast.Assign([ast.Tuple(names)], ast.Tuple(values)):
                yield from zip((each.id for each in names), values, strict=True)
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value):
                if value is not None:
                    yield name, value


def _seconds(module, name, expression):
    unit = _UNIT.search(name)
    is_delta = isinstance(expression, ast.Call) and "timedelta" in ast.unparse(expression.func)
    if not (unit or is_delta):
        return 0
    has_names = any(isinstance(each, ast.Name) for each in ast.walk(expression))
    names = vars(importlib.import_module(module)) if has_names else {}
    value = eval(ast.unparse(expression), dict(names))  # noqa: S307 - the project's own source
    value = getattr(value, "default", value)
    if isinstance(value, timedelta):
        return value.total_seconds()
    is_number = isinstance(value, int | float) and value != float("inf")
    return value * _UNITS_S[unit[1].lower()] if is_number else 0


def time_fields():
    """Return "Row.field" of each time in a snapshot, and the tables whose rows have no names."""
    found, seen = set(), set()
    for table in Table:
        pending = [msgspec.inspect.type_info(table.decoder._decode.__self__.type).item_type]
        if isinstance(pending[0], msgspec.inspect.TupleType):
            found.add(f"Table.{table.name}")
        for part in pending:
            if isinstance(part, msgspec.inspect.StructType):
                if part.cls in seen:
                    continue
                seen.add(part.cls)
                names = (field.name for field in part.fields if _TIME_FIELD.search(field.name))
                found.update(f"{part.cls.__name__}.{name}" for name in names)
            if isinstance(part, msgspec.Struct):
                pending += msgspec.structs.astuple(part)
            elif isinstance(part, tuple):
                pending += part
    return found
