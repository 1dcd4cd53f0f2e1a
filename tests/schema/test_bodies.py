"""Conversion of values by the types of their fields, for all forms in files and requests."""

import copy
from collections.abc import Iterator
from typing import (
    Annotated,
    Any,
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
import pytest

from raftreg.config import hcl
from raftreg.core.config.entries import KINDS
from raftreg.core.config.entries.common import DURATION
from raftreg.core.limits.row_limits import WRITTEN_ROWS_MAX
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.schema.bodies import Rules, also_accepts, convert, text_in
from raftreg.schema.config.body import config_entry
from raftreg.schema.fields import Count, Duration, Name, Uint64, Unlisted, counted

EMPTY: tuple[Any, ...] = (None, "", 0, [], {})
Path = tuple[str, ...]


def typed(kind: Any, value: object) -> Any:
    return convert(kind, value, Rules.WEAK)


def unwrapped(hint: Any) -> Any:
    return get_args(hint)[0] if get_origin(hint) in {Required, NotRequired} else hint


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
    with pytest.raises(InvalidRequest, match=r"LoadBalancer must be a JSON object, got a list"):
        typed(KINDS["service-resolver"], hcl.loads(text))


def test_texts_are_written_as_go_writes_values() -> None:
    """So do metadata and tags come out of Consul."""
    given = {"Kind": "mesh", "Meta": {"a": 1, "b": True, "c": 1.5, "d": 2.0}}
    assert typed(KINDS["mesh"], given)["Meta"] == {"a": "1", "b": "1", "c": "1.5", "d": "2"}


class Part(TypedDict, total=False):
    """An object within a body."""

    Name: Required[Name]
    Size: Count
    Former: Unlisted[str]


@also_accepts("ContentHash")
class Whole(TypedDict, total=False):
    """A body with each kind of field."""

    OneTime: Duration
    Flags: Uint64
    Mode: Literal["on", "off"]
    Parts: Annotated[list[Part], counted("parts")]
    ByName: dict[str, Part]
    Main: Part | None


class Own(msgspec.Struct, rename="pascal"):
    """A body that is a struct."""

    node: str | None
    names: tuple[str, ...] | None = None


@pytest.mark.parametrize(
    ("sent", "read"),
    [
        ({"one_time": 90 * 10**9, "FLAGS": 2.0}, {"OneTime": "1m30s", "Flags": 2}),
        ({"Flags": 2**64 - 1}, {"Flags": 2**64 - 1}),
        ({"OneTime": "", "Flags": [], "Mode": "", "Parts": 0, "Main": None}, {}),
        ({"Parts": {}}, {"Parts": []}),
        ({"Flags": 0, "Parts": [], "Main": {}}, {"Flags": 0, "Parts": [], "Main": {"Name": ""}}),
        ({"byname": {"a_B": {"name": "a b"}}}, {"ByName": {"a_B": {"Name": "a b"}}}),
        (
            {"New": {"Wait": "0s"}, "content_hash": "a", "ModifyIndex": 7, "Namespace": "default"},
            {},
        ),
    ],
)
def test_a_request_is_read_as_go_writes_it(sent: dict[str, Any], read: Whole) -> None:
    """The decoded body stays unchanged, as handlers may read it twice."""
    before = copy.deepcopy(sent)
    assert (convert(Whole, sent), sent) == (read, before)


@pytest.mark.parametrize(
    ("sent", "told"),
    [
        ([], "the body must be a JSON object, got a list"),
        ({"Flags": "1"}, "Flags must be a whole number, got a string"),
        ({"Flags": 2**64}, "Flags must be a whole number of at most 64 bits"),
        ({"Mode": "of"}, 'Mode must be one of off, on, got "of"'),
        ({"OneTime": 10}, 'OneTime: 10 counts nanoseconds; write "10s"'),
        ({"Parts": {"Name": "a"}}, "Parts must be a list, got an object"),
        ({"Parts": [{}, {"Size": -1}]}, "Parts[1].Size must be a whole number >= 0"),
        ({"Main": {"Name": 5}}, "Main.Name must be a string, got a number"),
        ({"Parts": [{"Sise": 1}]}, 'unknown field "Sise" in Parts[0]; did you mean "Size"?'),
        ({"Main": {"Formre": "a"}}, 'unknown field "Formre" in Main'),
        ({"Main": {"Namespace": "ops"}}, 'only the namespace and partition "default"'),
    ],
)
def test_an_error_names_the_path_and_the_cause(sent: object, told: str) -> None:
    """Hints name only the fields that the reference lists."""
    with pytest.raises(InvalidRequest) as refused:
        convert(Whole, sent)
    assert refused.value.message.endswith(told)


def test_each_kind_of_input_has_its_rules() -> None:
    """Files add the shapes of HCL, and only entries take a string for a number."""
    blocks = {"parts": {"name": "a"}, "main": [{"name": "b"}]}
    assert convert(Whole, blocks, Rules.FILE) == {"Parts": [{"Name": "a"}], "Main": {"Name": "b"}}
    with pytest.raises(InvalidRequest, match="Flags must be a whole number"):
        convert(Whole, {"Flags": "1"}, Rules.FILE)
    assert convert(Whole, {"Flags": "1", "Main": {"Name": ""}}, Rules.WEAK) == {"Flags": 1}
    with pytest.raises(InvalidRequest, match='unknown field "New"'):
        convert(Whole, {"New": 0}, Rules.WEAK)
    assert convert(Whole, {"New": 1, "OneTime": 10}, Rules.PARTIAL) == {"OneTime": "10ns"}


def test_a_struct_takes_no_zero_values_of_other_types() -> None:
    """Structs are raftreg's own bodies, which no client of Consul sends."""
    assert convert(Own, {"node": None, "names": []}) == Own(None, ())
    with pytest.raises(InvalidRequest, match="Names must be a list, got a string"):
        convert(Own, {"Node": "a", "Names": ""})
    with pytest.raises(InvalidRequest, match="Node is missing"):
        convert(Own, {})


def test_a_long_list_is_refused_before_its_items_are_read() -> None:
    """The items here are invalid too."""
    with pytest.raises(TooLarge, match="parts"):
        convert(Whole, {"Parts": [{"Sise": 1}] * (WRITTEN_ROWS_MAX + 1)})


@pytest.mark.parametrize("second", ["b", *EMPTY, False])
def test_permissions_are_checked_by_the_spelling_that_is_read(second: object) -> None:
    """Otherwise a body could name one owner for the check, and another one for the write."""
    for sent in ({"Name": "a", "name": second}, {"name": second, "Name": "a"}):
        assert text_in(sent, "Name") == convert(Part, sent)["Name"]
