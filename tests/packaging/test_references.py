"""The generated references show the present commands, operations and settings."""

import difflib
from itertools import islice
from types import ModuleType

import pytest

from tests.docs.reference import markdown
from tests.docs.reference.__main__ import GENERATORS


@pytest.mark.parametrize("generator", GENERATORS, ids=lambda each: each.PAGE.name)
def test_reference_is_current(generator: ModuleType) -> None:
    """`page` also raises if a command, option, operation, parameter or setting has no text."""
    written, expected = generator.PAGE.read_text(encoding="utf-8"), generator.page()
    changes = difflib.unified_diff(written.split("\n"), expected.split("\n"), lineterm="", n=0)
    difference = "\n".join(islice(changes, 20))
    assert not difference, f"{generator.PAGE.name} is stale: run `make docs`\n{difference}"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("files (*.json) of <hidden>, `*`", r"files (\*.json) of \<hidden>, `*`"),
        ("--watch=false or RAFTREG_DIR", "`--watch=false` or `RAFTREG_DIR`"),
        ("See docs/concepts.md#health.", "See [concepts.md](../concepts.md#health)."),
    ],
)
def test_source_texts_become_markdown(text: str, expected: str) -> None:
    assert markdown.inline(text) == expected


def test_table_escapes_bars_and_drops_empty_columns() -> None:
    assert markdown.table(("a", "b"), [("`x|y`", "")]) == "| a |\n|---|\n| `x\\|y` |"
