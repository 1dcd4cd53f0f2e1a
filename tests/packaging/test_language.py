"""Docstrings are in plain technical English: the words of the field, and no riddles."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.packaging.test_tree import HARNESS, ROOT, SHIPPED

#: First words of sentences that hide what they are about.
RIDDLE = re.compile(
    r"(What|Who|Whom|Whose|Which|Whether|Where|How|When|Those|That|It|One (?:who|that|which|is))\b"
)
#: Metaphors that stood for the field's words.
METAPHOR = re.compile(
    r"\b(doors?|desks?|roads?|errands?|passages?|askers?|whoever|lanes?|(?<!round.)trips?|nouns"
    r"|by and by|short way)\b",
    re.IGNORECASE,
)


def docstrings() -> Iterator[tuple[str, str]]:
    """Yield the place and text of every docstring of the product and the harness."""
    for file in [*SHIPPED, *HARNESS]:
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                text = ast.get_docstring(node)
                if text:
                    line = getattr(node, "lineno", 1)
                    yield f"{file.relative_to(ROOT)}:{line}", text


@pytest.mark.parametrize(
    ("rule", "how"), [(RIDDLE, "match"), (METAPHOR, "search")], ids=["first word", "metaphor"]
)
def test_docstrings_name_things(rule, how) -> None:
    """The first word is a verb or a thing; no word stands for another one."""
    found = [f"{place}: {text[:60]}" for place, text in docstrings() if getattr(rule, how)(text)]
    assert found == []


def test_the_rules_find_what_they_are_for() -> None:
    """Examples of both kinds."""
    assert RIDDLE.match("What a listener is for")
    assert METAPHOR.search("Answers by the short road")
    assert not METAPHOR.search("Measure the round trip")


def test_log_events_are_named_in_snake_case() -> None:
    """One form for servers and agents makes logs easy to search.

    "Request finished" is the line of Consul's log that `agent/monitor` repeats.
    """
    call = re.compile(r'log\.(?:debug|info|warning|error|exception)\(\s*"([^"]+)"')
    events = {event for file in SHIPPED for event in call.findall(file.read_text())}
    assert len(events) > 50
    sentences = {event for event in events if not re.fullmatch(r"[a-z0-9_]+", event)}
    assert sorted(sentences - {"Request finished"}) == []
