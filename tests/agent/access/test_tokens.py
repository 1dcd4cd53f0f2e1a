"""Tokens of an agent: from files and by the API, over restarts."""

from pathlib import Path

import pytest

from raftreg.config.acl import AccessSettings
from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg_agent.access.tokens import FILE_NAME, ProcessTokens, TokenKind


def loaded(settings: AccessSettings, directory: Path | None = None) -> ProcessTokens:
    """Return the tokens of a process that starts now."""
    tokens = ProcessTokens(settings, directory, "n1")
    tokens.load()
    return tokens


def test_one_token_stands_in_for_another() -> None:
    """As in Consul, the default token is used where there is no special one."""
    assert loaded(AccessSettings()).agent == ""


def test_a_changed_file_is_read_again(tmp_path: Path) -> None:
    """While it can't be used, the last token stays."""
    file = tmp_path / "token"
    file.write_text("one\n")
    tokens = loaded(AccessSettings(default_token_file=str(file)))
    assert (tokens.default, tokens.agent, tokens.dns) == ("one", "one", "one")
    changes: list[str] = []
    tokens.on_change(lambda: changes.append(tokens.default))
    file.write_text("two")
    tokens.reload()
    tokens.reload()
    file.write_text("two words")
    tokens.reload()
    file.unlink()
    tokens.reload()
    assert changes == ["two"]


async def test_a_token_set_by_the_api_survives_a_restart(tmp_path: Path) -> None:
    """It wins over the file until it is set to an empty text. Only the owner can read it."""
    file = tmp_path / "token"
    file.write_text("of the file")
    file.write_text("file")
    settings = AccessSettings(agent_token_file=str(file))
    tokens = loaded(settings, tmp_path)
    await tokens.put(TokenKind.AGENT, "api")
    assert (tmp_path / FILE_NAME).stat().st_mode & 0o777 == 0o600
    tokens = loaded(settings, tmp_path)
    assert tokens.agent == "api"
    await tokens.put(TokenKind.AGENT, "")
    assert loaded(settings, tmp_path).agent == "file"


async def test_only_a_token_is_accepted(tmp_path: Path) -> None:
    """A line break could end a header field. A damaged file stops the start, as it may restrict."""
    tokens = loaded(AccessSettings(), tmp_path)
    with pytest.raises(InvalidRequest, match="Invalid token"):
        await tokens.put(TokenKind.DNS, "a\r\nX-Other: b")
    assert not (tmp_path / FILE_NAME).exists()
    (tmp_path / FILE_NAME).write_text("{")
    with pytest.raises(ConfigurationError, match="damaged"):
        loaded(AccessSettings(), tmp_path)


async def test_the_recovery_token_administers_the_agent(tmp_path: Path) -> None:
    """No other secret does, least of all an empty one."""
    tokens = loaded(AccessSettings(), tmp_path)
    assert tokens.own_principal("") is None
    await tokens.put(TokenKind.RECOVERY, "rescue")
    assert tokens.own_principal("rescue") is not None
    assert tokens.own_principal("other") is None
