"""Commands as people know them from other programs, and what the answer suggests."""

import pytest
from click.testing import CliRunner

from raftreg_cli.main import cli
from raftreg_cli.suggestions import SUGGESTIONS


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("service list", "Did you mean `raftreg services list`?"),
        ("catalog services", "Did you mean `raftreg services list`?"),
        ("members list", "`cli members` lists by itself"),
        ("nodes ls", "`cli nodes` lists by itself"),
        ("get some/key", "Did you mean `raftreg kv get`?"),
        ("kv ls", "Did you mean `raftreg kv list`?"),
        ("kv rm a", "Did you mean `raftreg kv delete`?"),
        ("operator raft list-peers", "Did you mean `raftreg operator raft peers`?"),
        ("member list", "Did you mean `raftreg operator raft peers`?"),
        ("servics", "Did you mean `raftreg services`?"),
        ("kv get -http-addr=127.0.0.1 a", "Write --http-addr, with two dashes."),
        ("kv get -output=json a", "Write --output, with two dashes."),
        ("kv delete -recurse a/", "Write --recurse, with two dashes."),
        ("kv get -recurse a/", "option '-recurse'. `raftreg kv list PREFIX`"),
        ("kv get --recurse a/", "`raftreg kv list PREFIX`"),
        ("kv get -stail a", "option '-stail'. Did you mean --stale?"),
        ("members -datacenter=dc1", "No such option '-datacenter'."),
        ("template a.j2", "Write --template IN:OUT."),
        ("run --nmae x ls -l", "--name"),
        ("lookup web --passing", "shows healthy instances alone"),
        ("--json status", "Write it after the command"),
        ("status --http-addr ,", "--http-addr is empty"),
        ("kv put a two words", "Put quotes around"),
        ("kv put a -5", "Put `--` before a value"),
        ("services register web --port 80", "write --name NAME"),
        ("xyzzy", "No such command 'xyzzy'."),
    ],
)
def test_a_near_miss_is_answered_with_the_right_command(typed: str, said: str) -> None:
    """The exit code is 2, and the text names what to write."""
    ran = CliRunner().invoke(cli, typed.split())
    assert ran.exit_code == 2
    assert said in ran.stderr


@pytest.mark.parametrize("meant", sorted({*SUGGESTIONS.values()} - {"--help"}))
def test_every_suggested_command_exists(meant: str) -> None:
    """No suggestion leads to another error."""
    ran = CliRunner().invoke(cli, [*meant.split(), "--help"])
    assert ran.exit_code == 0, ran.output
