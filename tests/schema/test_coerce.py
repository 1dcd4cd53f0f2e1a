"""Conversion of values by the types of their fields, for all forms in files and requests."""

from collections.abc import Iterator
from typing import Annotated, Any, get_args, get_origin, get_type_hints, is_typeddict

import pytest

from raftreg.config import hcl
from raftreg.core.config.entries import KINDS
from raftreg.core.config.entries.common import DURATION
from raftreg.errors import InvalidRequest
from raftreg.schema.coerce import typed, unwrapped
from raftreg.schema.config.body import config_entry

EMPTY: tuple[Any, ...] = (None, "", 0, [], {})
Path = tuple[str, ...]


def fields(shape: Any, above: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Iterate over all fields of a type, also nested ones; "[]" stands for an item of a list or
    map.
    """
    if get_origin(shape) is Annotated:
        yield from fields(get_args(shape)[0], above)
    elif is_typeddict(shape):
        for name, hint in get_type_hints(shape, include_extras=True).items():
            yield (*above, name), unwrapped(hint)
            yield from fields(unwrapped(hint), (*above, name))
    elif get_origin(shape) in {list, dict}:
        item = "[]" if get_origin(shape) is list else "{}"
        yield from fields(get_args(shape)[-1], (*above, item))


def body(path: Path, *value: Any) -> Any:
    """Return an object with only this field, or the object around it if there is no value."""
    match path:
        case (name,):
            return {name: value[0]} if value else {}
        case ("[]", *rest):
            return [body(tuple(rest), *value)]
        case ("{}", *rest):
            return {"a": body(tuple(rest), *value)}
        case (name, *rest):
            return {name: body(tuple(rest), *value)}
    raise AssertionError(path)


def is_number(shape: Any) -> bool:
    """Return whether 0 is a value of the type."""
    if get_origin(shape) is Annotated:
        inner, *notes = get_args(shape)
        return is_number(inner) or any(DURATION in (note.extra or {}) for note in notes)
    return shape in (int, float, bool)


@pytest.mark.parametrize("kind", KINDS)
def test_an_empty_value_means_that_a_field_is_not_set(kind: str) -> None:
    """Whatever its type: programs in Go send the zero value of each field.

    In our own block and a split's headers, an empty list or object is a value. An empty redirect is
    refused.
    """
    seen = 0
    for path, shape in fields(KINDS[kind]):
        if path in {("Kind",), ("Name",)}:
            continue
        without = typed(KINDS[kind], {"Kind": kind, **body(path)})
        headers = {"RequestHeaders", "ResponseHeaders"} if kind == "service-splitter" else set()
        exact = {"Raftreg", "Redirect", *headers} & set(path)
        for empty in EMPTY[:2] if exact else EMPTY:
            if empty == 0 and empty != [] and is_number(shape):
                continue
            given = typed(KINDS[kind], {"Kind": kind, **body(path, empty)})
            assert given == without, (path, empty)
            seen += 1
    assert seen > 10


def test_empty_lists_and_objects_of_our_own_block_are_values() -> None:
    """No retry conditions are something else than the usual ones."""
    block = {"Retry": {"Conditions": []}, "Fallback": {"Steps": [{"LastGood": {}}]}, "Breaker": {}}
    entry = config_entry({"Kind": "service-defaults", "Name": "web", "Raftreg": block})
    assert entry.body["Raftreg"] == block


ONCE = """
Kind = "service-router"
name = "web"
Routes {
  Match {
    HTTP {
      path_prefix = "/a"
      Header { Name = "x-a" Present = "true" }
      QueryParam { Name = "b" Exact = 1 }
      Methods = "get"
    }
  }
  Destination { NumRetries = "3" RetryOnStatusCodes = 503 RetryOn = "5xx" }
}
"""


def test_a_single_block_or_value_is_a_list_of_one() -> None:
    """HCL has no other way to write it."""
    assert config_entry(hcl.loads(ONCE)).body["Routes"] == [
        {
            "Match": {
                "HTTP": {
                    "PathPrefix": "/a",
                    "Header": [{"Name": "x-a", "Present": True}],
                    "QueryParam": [{"Name": "b", "Exact": "1"}],
                    "Methods": ["GET"],
                }
            },
            "Destination": {"NumRetries": 3, "RetryOnStatusCodes": [503], "RetryOn": ["5xx"]},
        }
    ]


@pytest.mark.parametrize(
    "text",
    [
        'Subsets "v1" { Filter = "a" } Subsets "v2" { OnlyPassing = true }',
        'Subsets { v1 { Filter = "a" } } Subsets { v2 { OnlyPassing = true } }',
        'Subsets { v1 { Filter = "a" } v2 { OnlyPassing = true } }',
        'Subsets = { v1 = { Filter = "a" }, "v2" = [{ OnlyPassing = 1 }] }',
    ],
)
def test_all_ways_to_write_a_map_are_the_same(text: str) -> None:
    """Labels, blocks and assignments."""
    found = typed(KINDS["service-resolver"], {"Kind": "service-resolver", **hcl.loads(text)})
    assert found["Subsets"] == {"v1": {"Filter": "a"}, "v2": {"OnlyPassing": True}}


def test_a_name_that_is_there_twice_is_refused() -> None:
    """Of two subsets of one name, neither is the right one."""
    text = 'Subsets "v1" { Filter = "a" } Subsets "v1" { Filter = "b" }'
    with pytest.raises(InvalidRequest, match=r"Subsets\['v1'\] is set twice"):
        typed(KINDS["service-resolver"], hcl.loads(text))


def test_several_blocks_where_one_is_meant_are_refused() -> None:
    """Consul refuses them as well."""
    text = 'Kind = "service-resolver" LoadBalancer { Policy = "random" } LoadBalancer {}'
    with pytest.raises(InvalidRequest, match=r"Expected `object`, got `array` - at `LoadBalancer`"):
        typed(KINDS["service-resolver"], hcl.loads(text))


def test_texts_are_written_as_go_writes_values() -> None:
    """So do metadata and tags come out of Consul."""
    given = {"Kind": "mesh", "Meta": {"a": 1, "b": True, "c": 1.5, "d": 2.0}}
    assert typed(KINDS["mesh"], given)["Meta"] == {"a": "1", "b": "1", "c": "1.5", "d": "2"}
