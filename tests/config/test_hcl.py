"""HCL, as in files with configuration entries for Consul."""

import contextlib
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.config import hcl
from raftreg.config.files import decoded
from raftreg.errors import ConfigurationError
from raftreg.schema.config.body import config_entry
from raftreg.schema.config.files import entries_in

ROUTER = r"""
# People write comments,
// in three ways.
Kind = "service-router"
Name = "web"
Routes = [
  {
    Match {
      HTTP {
        PathPrefix = "/admin",
        Header = [{ Name = "x-beta" Present = true }]
      }
    }
    Destination {
      Service        = "admin" /* another
                                  service */
      NumRetries     = 5
      RequestTimeout = "10s"
      RequestHeaders = { Set = { "X-From" : "a \"b\"" } }
    }
  }, # and commas at the end
]
"""


def test_blocks_and_assignments_are_equal() -> None:
    """Both give the same entry. The format of stdin is recognized by its first character."""
    (found,) = entries_in(ROUTER.encode(), "stdin")
    route = config_entry(found.body).body["Routes"][0]
    assert route["Match"]["HTTP"]["Header"] == [{"Name": "x-beta", "Present": True}]
    assert route["Destination"]["RequestHeaders"] == {"Set": {"X-From": 'a "b"'}}
    assert (route["Destination"]["NumRetries"], route["Destination"]["Service"]) == (5, "admin")


def test_texts_of_several_lines_and_repeated_blocks() -> None:
    """Certificates stand in such texts; blocks of one name are a list."""
    found = hcl.loads("Key = <<-EOF\n    a\n      b\n  EOF\nB { x = 1.5 }\nB { x = -0x10 }\nB {}")
    assert found == {"Key": "a\n  b\n", "B": [{"x": 1.5}, {"x": -16}, {}]}


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ('Kind = "a"\nName = web', "x.hcl: line 2: expected a value, not 'web'; strings need"),
        ('Kind = "a"\nWait = 10s', "line 2: 10s: this is not HCL"),
        ("A {\n port =\n tags = []\n}", "line 2: port has no value"),
        ('A = 1\nB = "x\n', 'line 2: "x: the closing quote is missing'),
        ("A = {\nB = 1", "line 2: expected the name of a field, not the end"),
        ('A "b"', "line 1: = or { must stand after A"),
        ("A = " + "[" * 99, "line 1: more than 64 levels"),
        ('A = "\\q"', "has an unknown escape"),
        (" ", "x.hcl is empty"),
    ],
)
def test_errors_contain_the_line(text: str, told: str) -> None:
    """The text describes the error for the author of the file."""
    with pytest.raises(ConfigurationError) as refused:
        entries_in(text.encode(), "x.hcl")
    assert told in refused.value.message


values = st.recursive(
    st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner),
    max_leaves=8,
)


@given(st.dictionaries(st.text(max_size=3), values, max_size=4))
def test_json_without_its_braces_is_hcl(fields: dict[str, Any]) -> None:
    """Every value comes back."""
    assert hcl.loads(json.dumps(fields)[1:-1]) == fields


@given(st.text('{}[]=,:"\\#/*<-E\n a1.', max_size=30))
def test_any_text_is_read_or_refused(text: str) -> None:
    """Any text gives an object or a ValueError."""
    with contextlib.suppress(ValueError):
        assert isinstance(hcl.loads(text), dict)


def test_entries_of_an_agent_file() -> None:
    """Servers of Consul begin with those that stand beside their settings."""
    text = """
    enable_central_service_config = true
    config_entries {
      bootstrap { kind = "proxy-defaults" name = "global" config { protocol = "http" } }
      bootstrap { kind = "service-resolver" name = "s2" redirect { service = "s3" } }
    }
    """
    defaults, resolver = entries_in(text.encode(), "server.hcl")
    assert config_entry(defaults.body).body["Config"] == {"protocol": "http"}
    assert (resolver.place, resolver.body["name"]) == ("server.hcl[1]", "s2")


@pytest.mark.parametrize("ends", ["\r\n", "\r"])
def test_lines_may_end_as_elsewhere(ends: str) -> None:
    """Else all of the file would belong to the comment in its first line."""
    text = ROUTER.strip().replace("\n", ends)
    assert entries_in(text.encode(), "x.hcl") == entries_in(ROUTER.encode(), "x.hcl")


def test_spaces_of_web_pages_are_spaces() -> None:
    """A copied example has some that do not break."""
    assert hcl.loads("A\xa0=\xa01\n\u3000B {}") == {"A": 1, "B": {}}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.json", '{\n"Tags": ["\\uD800"]}'),
        ("a.json", '{\n"\\ud800": 1}'),
        ("a.hcl", 'a = "\\ud83d\\ude00"\nb = "x\\ud800"'),
    ],
)
def test_half_of_a_character_is_refused_with_its_line(name, text):
    with pytest.raises(ConfigurationError, match=rf"{name}: .*line 2"):
        decoded(text.encode(), name)
