"""The order in which a sidecar or program looks for its token."""

from pathlib import Path

import pytest

from raftreg.client.access.tokens import TOKEN_VARIABLES, token_source
from raftreg.errors import ConfigurationError


@pytest.mark.parametrize(
    ("token", "file", "env", "found"),
    [
        ("given", "FILE", {"RAFTREG_HTTP_TOKEN": "env"}, "given"),
        ("", "FILE", {"RAFTREG_HTTP_TOKEN": "env"}, "in the file"),
        ("", "", {"RAFTREG_HTTP_TOKEN": "ours", "CONSUL_HTTP_TOKEN": "theirs"}, "ours"),
        ("", "", {"CONSUL_HTTP_TOKEN": "theirs", "RAFTREG_HTTP_TOKEN_FILE": "FILE"}, "theirs"),
        ("", "", {"CONSUL_HTTP_TOKEN_FILE": "FILE"}, "in the file"),
        ("", "", {}, ""),
    ],
)
def test_what_is_given_wins_over_the_environment(
    tmp_path: Path, token: str, file: str, env: dict[str, str], found: str
) -> None:
    """And a token over a file."""
    path = tmp_path / "token"
    path.write_text("in the file\n")
    env = {name: value.replace("FILE", str(path)) for name, value in env.items()}
    assert (token_source(token or None, file.replace("FILE", str(path)), env) or str)() == found


def test_the_file_is_read_each_time(tmp_path: Path) -> None:
    """While it can't be read, the last token is in use."""
    path = tmp_path / "token"
    path.write_text("first\n")
    source = token_source(None, str(path), {})
    path.write_text("second\n")
    assert source() == "second"
    path.unlink()
    assert source() == "second"
    assert "second" not in repr(source)
    with pytest.raises(ConfigurationError, match="can't read the token file"):
        token_source(None, str(path), {})


def test_the_variables_are_those_of_the_client() -> None:
    for name in TOKEN_VARIABLES:
        assert token_source(None, "", {name: "s3cret"})() == "s3cret", name
