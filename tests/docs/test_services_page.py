"""The tables of docs/reference/registry.md agree with the readers of services and checks."""

import re
from typing import get_origin, get_type_hints

import pytest

from raftreg.schema.catalog import checks
from raftreg.schema.catalog.checks import CheckBody, CheckKind, check_definition
from raftreg.schema.catalog.service_definition import ServiceBody
from raftreg.schema.fields import Unlisted
from tests.support.wheel import ROOT

PAGE = (ROOT / "docs/reference/registry.md").read_text()


def rows(heading: str) -> list[list[str]]:
    """Return the cells of the table below a heading, without its head."""
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return [line.split("|")[1:-1] for line in section.splitlines() if line.startswith("| `")]


def fields(*cells: str) -> list[str]:
    """Return the field names in cells: the code that begins with a capital."""
    return re.findall(r"`([A-Z]\w*)`", "".join(cells))


def listed(body: type) -> set[str]:
    """Return the fields of a body that the reference lists."""
    return {name for name, hint in get_type_hints(body).items() if get_origin(hint) is not Unlisted}


def test_every_field_of_a_service_is_named() -> None:
    named = fields(*(row[0] for row in rows("Fields of a service")))
    assert sorted(named) == sorted(listed(ServiceBody))


def test_every_field_of_a_check_is_named() -> None:
    of_types = fields(*(row[1] + row[3] for row in rows("Types of checks")))
    of_all = fields(*(row[0] for row in rows("Fields of a check")))
    assert {*of_types, *of_all} == listed(CheckBody)


@pytest.mark.parametrize("kind", CheckKind)
def test_the_fields_in_the_row_of_a_type_select_it(kind: CheckKind) -> None:
    (row,) = (row for row in rows("Types of checks") if row[0].strip(" `") == kind.value)
    body = {name: ["10s"] if name == "Args" else "10s" for name in fields(row[1])}
    if kind not in {CheckKind.TTL, CheckKind.ALIAS}:
        body["Interval"] = "10s"
    assert check_definition({"Name": "check", **body}).kind is kind


@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("Interval", f"at least {checks.INTERVAL_MIN_S:g} s"),
        ("Timeout", f"{checks.TIMEOUT_DEFAULT_S:g} s; {checks.PROGRAM_TIMEOUT_DEFAULT_S:g} s for"),
        ("DeregisterCriticalServiceAfter", f"at least {checks.DEREGISTER_AFTER_MIN_S:g} s"),
        ("OutputMaxSize", f"at most {checks.OUTPUT_BYTES_MAX}"),
    ],
)
def test_defaults_and_limits_are_those_of_the_reader(field: str, text: str) -> None:
    (row,) = (row for row in rows("Fields of a check") if fields(row[0]) == [field])
    assert text in "".join(row)
