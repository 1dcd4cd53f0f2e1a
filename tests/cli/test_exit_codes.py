"""Exit codes: what `--help` says is what the errors do."""

from collections.abc import Iterator
from unittest import mock

from click.testing import CliRunner

from raftreg.client import failures  # noqa: F401  # its errors belong to the tree too
from raftreg.errors import ConfigurationError, NoLeader, RaftregError, UnknownOutcome
from raftreg.raft.errors import DirectoryInUse
from raftreg_cli.main import COMMANDS, EXIT_CODES, cli, exit_code


def _tree(root: type[RaftregError]) -> Iterator[type[RaftregError]]:
    yield root
    for child in root.__subclasses__():
        yield from _tree(child)


def test_every_error_has_a_documented_code() -> None:
    """No error ends a command with a code that the documentation does not know."""
    undocumented = {e.__name__ for e in _tree(RaftregError) if e.exit_code not in EXIT_CODES}
    assert not undocumented


def test_only_unknown_outcomes_exit_with_7() -> None:
    """After any other code a script may repeat the command."""
    for kind in _tree(RaftregError):
        error = RaftregError.__new__(kind)
        assert (exit_code(error) == 7) is (not kind.definite), kind.__name__
        error.of_read = True
        assert exit_code(error) != 7, kind.__name__


def _printed(error: RaftregError, *words: str) -> str:
    """Return stderr of a command whose first request fails with this error."""
    with mock.patch("raftreg_cli.call.check_listener", side_effect=error):
        return CliRunner().invoke(cli, [*words, "--http-addr", "127.0.0.1:1"]).stderr


def test_only_a_change_may_have_taken_effect() -> None:
    """A failed read gets no such hint."""
    error = UnknownOutcome("no answer")
    assert "may have taken effect" in _printed(error, "kv", "put", "a", "1")
    error.of_read = True
    assert _printed(error, "kv", "get", "a") == "Error: no answer\n"


def test_without_a_leader_reads_are_told_of_stale() -> None:
    """Commands without that option only get the hint to `raftreg status`."""
    assert "With --stale" in _printed(NoLeader(), "kv", "get", "a")
    written = _printed(NoLeader(), "kv", "put", "a", "1")
    assert "--stale" not in written
    assert "`raftreg status`" in written


def test_a_data_directory_in_use_is_a_mistake_of_the_settings() -> None:
    """A server exits with the same code as an agent does."""
    assert exit_code(DirectoryInUse("in use")) == exit_code(ConfigurationError("in use")) == 2


def test_help_lists_all_commands_and_codes() -> None:
    """`raftreg --help` names each command and each code."""
    text = CliRunner().invoke(cli, ["--help"]).output
    for name in COMMANDS:
        assert f"  {name} " in text
    for code in EXIT_CODES:
        assert f"  {code} " in text


def test_every_command_loads_and_has_help() -> None:
    """Each name in the table leads to a command that explains itself."""
    for name in COMMANDS:
        result = CliRunner().invoke(cli, [name, "--help"])
        assert result.exit_code == 0, result.output
        assert "Usage:" in result.output
