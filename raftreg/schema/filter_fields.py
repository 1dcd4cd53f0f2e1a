"""Fields that a `?filter=` expression can select, for the rows of each endpoint.

They follow from the JSON types. Consul documents them under each endpoint, for example
https://developer.hashicorp.com/consul/api-docs/health#filtering-2.
"""

from types import UnionType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    Literal,
    NotRequired,
    Required,
    TypedDict,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec

from raftreg.schema.catalog.json import CatalogServiceJson, CheckJson, NodeJson, NodeServiceJson

_EQUALITY: Final = frozenset({"Equal", "Not Equal"})
_EMPTINESS: Final = frozenset({"Is Empty", "Is Not Empty"})
_MEMBERSHIP: Final = frozenset({"In", "Not In"})
_MATCHING: Final = frozenset({"Matches", "Not Matches"})


class Field(msgspec.Struct, frozen=True):
    """A field of a row: its operators, and the fields in it."""

    operators: ClassVar[frozenset[str]] = frozenset()

    def inner(self, name: str) -> Field | None:
        """Return the field with this name inside this one; None if there is none."""
        del name
        return None


class Text(Field, frozen=True):
    """A string."""

    operators: ClassVar = _EQUALITY | _MEMBERSHIP | _MATCHING


class Integer(Field, frozen=True):
    """An integer."""

    operators: ClassVar = _EQUALITY


class Bool(Field, frozen=True):
    """A boolean."""

    operators: ClassVar = _EQUALITY


class Texts(Field, frozen=True):
    """A list of strings."""

    operators: ClassVar = _EMPTINESS | _MEMBERSHIP


class TextMap(Field, frozen=True):
    """A map with strings as keys. `value` is the type of its values."""

    operators: ClassVar = _EMPTINESS | _MEMBERSHIP
    value: Field = Text()

    def inner(self, name: str) -> Field | None:
        """Return the type of the values: all keys are allowed."""
        return self.value


class Struct(Field, frozen=True):
    """An object with named fields."""

    fields: tuple[tuple[str, Field], ...]

    def inner(self, name: str) -> Field | None:
        """Return the field with this name."""
        return dict(self.fields).get(name)


class Records(Field, frozen=True):
    """A list of objects. It matches if one of the objects does."""

    operators: ClassVar = _EMPTINESS
    record: Struct

    def inner(self, name: str) -> Field | None:
        """Return the field with this name in the objects."""
        return self.record.inner(name)


def fields_of(shape: Any, **others: Field | None) -> Struct:
    """Return the fields of a TypedDict that a filter can select.

    Args:
        shape: The TypedDict. `CreateIndex`, `ModifyIndex` and fields of type `Any` are left out.
        others: Fields to use instead of the ones that follow from the types. None removes a field.
    """
    found = {
        name: _field_of(hint) for name, hint in get_type_hints(shape, include_extras=True).items()
    }
    found |= {**others, "CreateIndex": None, "ModifyIndex": None}
    return Struct(tuple((name, field) for name, field in found.items() if field is not None))


def _field_of(shape: Any) -> Field | None:
    """Return the field for a type; None if a filter can't select it."""
    origin, arguments = get_origin(shape), get_args(shape)
    if origin in {Annotated, Required, NotRequired, UnionType}:  # the only unions are with None
        return _field_of(arguments[0])
    if is_typeddict(shape):
        return fields_of(shape)
    if origin is list:
        item = _field_of(arguments[0])
        if isinstance(item, Struct):
            return Records(record=item)
        return Texts() if isinstance(item, Text) else None
    if origin is dict:
        value = _field_of(arguments[1])
        return TextMap() if value is None else TextMap(value=value)
    if origin is Literal:
        return Text()
    return {str: Text(), bool: Bool(), int: Integer()}.get(shape)


class _MeshGateway(TypedDict):
    Mode: str


class _Upstream(TypedDict):
    Datacenter: str
    DestinationName: str
    DestinationNamespace: str
    DestinationType: str
    LocalBindAddress: str
    LocalBindPort: int


class _Proxy(TypedDict):
    """The part of a proxy's settings that Consul lets filters select."""

    DestinationServiceName: str
    DestinationServiceID: str
    LocalServiceAddress: str
    LocalServicePort: int
    Mode: str
    MeshGateway: _MeshGateway
    Upstreams: list[_Upstream]


class _Connect(TypedDict):
    Native: bool


_PROXY: Final = fields_of(_Proxy)
_CONNECT: Final = fields_of(_Connect)

NODE: Final = fields_of(NodeJson)
#: Instances, as agents and /v1/catalog/node return them.
SERVICE: Final = fields_of(NodeServiceJson, Proxy=_PROXY, Connect=_CONNECT)
#: Rows of /v1/catalog/service. A filter of /v1/catalog/services selects among these rows too.
CATALOG_SERVICE: Final = fields_of(CatalogServiceJson, ServiceProxy=_PROXY, ServiceConnect=_CONNECT)
CHECK: Final = fields_of(CheckJson, Definition=None)
#: Entries of /v1/health/service.
HEALTH_ENTRY: Final = Struct(
    (("Node", NODE), ("Service", SERVICE), ("Checks", Records(record=CHECK)))
)
