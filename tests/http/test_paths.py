"""Paths in their shortest form."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.http.paths import clean_path, location


@pytest.mark.parametrize(
    ("path", "clean"),
    [
        ("/", "/"),
        ("//", "/"),
        ("//v1/catalog/services", "/v1/catalog/services"),
        ("/v1//kv///a", "/v1/kv/a"),
        ("/v1/kv//", "/v1/kv/"),
        ("/v1/kv/a/", "/v1/kv/a/"),
        ("/v1/kv/a/../b", "/v1/kv/b"),
        ("/v1/kv/a/./b", "/v1/kv/a/b"),
        ("/v1/kv/a/..", "/v1/kv"),
        ("/v1/kv/a/../", "/v1/kv/"),
        ("/../../x", "/x"),
        ("/v1/kv/.hidden", "/v1/kv/.hidden"),
        ("/v1/kv/...", "/v1/kv/..."),
        ("/v1/kv/%2Fa", "/v1/kv/%2Fa"),
        ("/v1/kv/%2E%2E/a", "/v1/kv/%2E%2E/a"),
    ],
)
def test_clean_paths(path: str, clean: str) -> None:
    """The results are those of Go's path.Clean with the final slash. Escapes stay unchanged."""
    assert clean_path(path) == clean


@given(st.text(alphabet="/.ab%\\", max_size=20).map("/".__add__))
def test_a_clean_path_stays_and_names_no_host(path: str) -> None:
    """No redirect leads to another redirect, or to another host."""
    clean = clean_path(path)
    assert clean_path(clean) == clean
    assert location(clean, "").startswith("/")
    assert not location(clean, "").startswith(("//", "/\\"))


def test_a_location_keeps_the_query_and_holds_ascii() -> None:
    """Other bytes of the request are escaped."""
    assert location("/v1/kv/a", "raw&x=//b?c") == "/v1/kv/a?raw&x=//b?c"
    assert location("/v1/kv/a%20\udcfc", 'q="\r\n') == "/v1/kv/a%20%FC?q=%22%0D%0A"
