"""A configuration entry can be written again as a response shows it, without a change."""

from typing import Any

from hypothesis import assume, given
from hypothesis import strategies as st

from raftreg.core.config.entries import KINDS
from raftreg.core.config.entry_rules import entry_refusal
from raftreg.errors import RaftregError
from raftreg.schema import json
from raftreg.schema.config.body import config_entry
from raftreg.server.config.json import config_entry_json
from tests.agent.mesh.entry_values import body

#: Keys of certificates are not shown.
SHOWN = sorted(KINDS.keys() - {"inline-certificate"})
bodies = st.sampled_from(SHOWN).flatmap(
    lambda kind: body(kind).map(lambda fields: {**fields, "Kind": kind, "Name": "web"})
)


def _snake(value: Any) -> Any:
    """Return the value with field names in snake_case, as in HCL files.

    Keys of maps do not change.
    """
    if isinstance(value, list):
        return [_snake(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {_snake_name(name): _snake(item) for name, item in value.items()}


def _snake_name(name: str) -> str:
    parts = [("_" + char.lower()) if char.isupper() else char for char in name]
    return "".join(parts).lstrip("_") if name[:1].isupper() and name.isalnum() else name


@given(bodies)
def test_shown_entries_can_be_written_again(given_body: dict[str, Any]) -> None:
    """This holds for every kind and all valid values of its fields."""
    try:
        entry = config_entry(given_body)
    except RaftregError:
        assume(False)
    shown = json.loads(json.dumps(config_entry_json(entry)))
    again = config_entry(shown)
    assert again == entry
    assert entry_refusal(again) == entry_refusal(entry)


@given(bodies)
def test_names_of_fields_may_be_in_snake_case(given_body: dict[str, Any]) -> None:
    """Entries with such names are equal to those in CamelCase, as in Consul's files."""
    try:
        entry = config_entry(given_body)
    except RaftregError:
        assume(False)
    assume("Subsets" not in given_body and "Failover" not in given_body)
    assert config_entry(_snake(given_body)) == entry
