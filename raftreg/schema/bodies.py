"""Compares request bodies with their declared types: TypedDicts and structs. Pure.

Field names match in any letter case. A field with a zero value counts as not set, as in `Fields`.
"""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect as types

from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest
from raftreg.schema.fields import fold
from raftreg.schema.near_names import did_you_mean

_ALSO: Final = "__raftreg_also__"
#: Programs write objects that they got in a response, and Consul's Go client adds its options.
_ANYWHERE: Final = frozenset({"createindex", "modifyindex", "hash", "token", "writerequest"})
_TENANCY: Final = frozenset({"namespace", "partition"})


class _Object(NamedTuple):
    """The type of an object.

    Attributes:
        names: Declared names of its fields, by their folded form.
        accepted: The names that may have any value, as declared and folded.
        inner: Types of the fields that may hold objects, by their folded names.
    """

    names: dict[str, str]
    accepted: frozenset[str]
    inner: dict[str, _Shape]


class _Many(NamedTuple):
    """The type of a list or a map of objects."""

    item: _Shape
    is_map: bool


_Shape = _Object | _Many


def also_accepts[Body](names: str) -> Callable[[type[Body]], type[Body]]:
    """Declare fields that the reference leaves out: second names, and fields of responses."""

    def declare(kind: type[Body]) -> type[Body]:
        setattr(kind, _ALSO, tuple(names.split()))
        return kind

    return declare


def fields_of(kind: Any) -> msgspec.Meta:
    """Return the annotation of a map that has the fields of a type, without requiring any."""
    return msgspec.Meta(extra={"fields_of": kind})


def refuse_unknown(kind: Any, body: object, where: str = "") -> None:
    """Refuse a decoded body with a field that is set, and that its type does not have.

    Args:
        kind: The declared type. The objects within it are checked too.
        body: The body.
        where: Its path with a final dot, if it is a part of another body.

    Raises:
        InvalidRequest: There is such a field, or one that names another namespace or partition.
    """
    if (shape := _shape_of(kind)) is not None:
        _check(shape, body, where)


def refuse_tenancy(name: str, value: object) -> None:
    """Raise InvalidRequest for a namespace or partition that excludes the only one."""
    if (text := str(value)).lower() not in ("", "default", "*"):
        raise InvalidRequest(
            f"{name} {quoted(text[:64])} has no effect in raftreg, "
            'which has only the namespace and partition "default"'
        )


def is_zero(value: object, depth_max: int = 8) -> bool:
    """Return whether a value is what Go writes for a field that is not set, also for a struct."""
    if isinstance(value, dict) and depth_max:
        return all(is_zero(item, depth_max - 1) for item in value.values())
    return not value or value == "0s"


def converted[Body](kind: type[Body], body: object) -> Body:
    """Convert a decoded body to its type.

    Raises:
        InvalidRequest: A field is missing or invalid, or a strict struct does not have it.
    """
    any_kind: Any = kind  # mypy takes a class for unhashable
    try:
        return msgspec.convert(_respelled(_shape_of(any_kind), body), kind)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"Request decode failed: {str(error)[:256]}") from error


def _check(shape: _Shape, value: object, where: str) -> None:
    if isinstance(shape, _Many):
        for at, item in _items(value, is_map=shape.is_map):
            _check(shape.item, item, f"{where[:-1]}[{at}].")
    elif isinstance(value, dict) and (shape.inner or not shape.accepted.issuperset(value)):
        for name, item in value.items():
            if not item:
                continue
            if (folded := fold(name)) in shape.inner:
                _check(shape.inner[folded], item, f"{where}{shape.names[folded]}.")
            elif folded not in shape.accepted and not is_zero(item):
                _refuse_field(shape, name, item, where[-128:])


def _refuse_field(shape: _Object, name: str, value: object, where: str) -> None:
    if fold(name) in _TENANCY:
        refuse_tenancy(where + name[:64], value)
        return
    place = f" in {where[:-1]}" if where else ""
    hint = did_you_mean(name, shape.names.values())
    raise InvalidRequest(
        f"Request decode failed: json: unknown field {quoted(name[:64])}{place}{hint}"
    )


def _items(value: object, *, is_map: bool) -> Iterator[tuple[object, object]]:
    """Iterate over the keys and items of a map or a list; another value has none."""
    if is_map:
        return iter(value.items() if isinstance(value, dict) else ())
    return enumerate(value if isinstance(value, list) else ())


def _respelled(shape: _Shape | None, value: object) -> object:
    """Give the fields of an object, and of the objects in its fields, their declared names."""
    if not isinstance(shape, _Object) or not isinstance(value, dict):
        return value
    return {
        shape.names.get(fold(name), name): _respelled(shape.inner.get(fold(name)), item)
        for name, item in value.items()
    }


@cache
def _shape_of(kind: Any) -> _Shape | None:
    """Return the objects in a type; None if it has none."""
    return _shape(types.type_info(kind))


def _shape(info: types.Type) -> _Shape | None:
    match info:
        case types.Metadata(extra={"fields_of": kind}):
            return _shape_of(kind)
        case types.Metadata():
            return _shape(info.type)
        case types.UnionType():
            return next((each for each in map(_shape, info.types) if each is not None), None)
        case types.CollectionType(item_type=item) | types.DictType(value_type=item):
            inner = _shape(item)
            return None if inner is None else _Many(inner, isinstance(info, types.DictType))
        case types.TypedDictType() | types.StructType():
            names = {fold(field.encode_name): field.encode_name for field in info.fields}
            own = [name for folded, name in names.items() if folded not in _TENANCY]
            accepted = [*own, *getattr(info.cls, _ALSO, ())]
            shapes = {fold(field.encode_name): _shape(field.type) for field in info.fields}
            return _Object(
                names,
                _ANYWHERE.union(accepted, map(fold, accepted)),
                {name: shape for name, shape in shapes.items() if shape},
            )
        case _:
            return None
