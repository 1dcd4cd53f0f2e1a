"""Input from other datacenters, and the targets that `doctor` tries."""

from unittest import mock

from click.testing import CliRunner

from raftreg.client import NoPath
from raftreg.schema.access.joining import Word
from raftreg_cli.doctor.datacenters import targets
from raftreg_cli.main import cli

_NOBODY = "--http-addr 127.0.0.1:1"


def test_an_error_cannot_control_the_terminal() -> None:
    with mock.patch("raftreg_cli.call.check_listener", side_effect=NoPath("a\x1b]0;b\x07\r")):
        ran = CliRunner().invoke(cli, f"nodes --datacenter east {_NOBODY}", color=True)
    assert (ran.exit_code, ran.stderr) == (8, "Error: a\ufffd]0;b\ufffd\ufffd\n")


def test_the_invitation_of_a_host_names_its_command() -> None:
    word = Word(False, ("127.0.0.1:1",), "server", bytes(32), bytes(16)).text()
    with mock.patch("raftreg_cli.call.check_listener"):
        ran = CliRunner().invoke(cli, f"datacenter join {word} {_NOBODY}")
    assert ran.exit_code == 2
    assert "`raftreg join`" in ran.stderr


def test_upstreams_redirects_and_failovers_are_targets() -> None:
    upstream = {"DestinationName": "a", "Datacenter": "east"}
    resolvers = [
        {"Name": "b", "Redirect": {"Datacenter": "east"}},
        {"Name": "x", "Failover": {"*": {"Service": "c", "Datacenters": ["east"]}}},
        {"Name": "d", "Failover": {"v1": {"Targets": [{"Service": "y"}, {"Datacenter": "east"}]}}},
    ]
    found = targets(resolvers, [{}, {"Proxy": {"Upstreams": [upstream]}}])
    assert [name for datacenter, name in found if datacenter] == ["a", "b", "c", "d"]
