"""Messages for users: missing objects, confirmations and warnings."""

import asyncio
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftreg.config import DevSettings
from raftreg.runtime.clock import SystemClock
from raftreg_cli.main import cli
from raftreg_cli.processes.run_dev import welcome
from tests.cli.conftest import Dev, Ran, command_line
from tests.server.conftest import running

Raftreg = Callable[..., Ran]


def test_lookup_explains_an_empty_result(raftreg_here: Raftreg, dev: Dev) -> None:
    """The text differs for unknown and for failing services. The exit code is always 4."""
    options = ("--name", "orders", "--address", dev.address, "--port", "7", "--tag", "v1")
    assert raftreg_here("services", "register", *options, "--check-tcp").code == 0
    for arguments, said in (
        (("orders",), "'orders' has 1 instance, none healthy"),
        (("orders", "--tag", "v2"), "'orders' has 1 instance, none with tag v2"),
        (("order",), "no service 'order' is registered; did you mean 'orders'?"),
        (("orders.service.consul",), "did you mean 'orders'?"),
        (("xyzzy",), "no service 'xyzzy' is registered"),
    ):
        ran = raftreg_here("lookup", *arguments)
        assert (ran.code, said in ran.err) == (4, True), ran.err
    assert raftreg_here("lookup", "orders", "--all").code == 0
    assert "Deregistered orders." in raftreg_here("services", "deregister", "orders").out


def test_nothing_is_deregistered_without_a_word(raftreg_here: Raftreg) -> None:
    """A typo does not look like success, and is no error, as scripts expect."""
    for where in ((), ("--node", "dev-1")):
        ran = raftreg_here("services", "deregister", "nosuch", *where)
        assert ran.code == 0
        assert "Nothing to remove" in ran.out


def test_a_name_that_is_invalid_in_dns_causes_a_warning(raftreg_here: Raftreg) -> None:
    """The service is registered, since HTTP finds it."""
    ran = raftreg_here("services", "register", "--name", "my web")
    assert ran.code == 0
    assert "DNS clients can't find 'my web'" in ran.err
    assert raftreg_here("services", "deregister", "my web").code == 0


def test_deleting_an_unknown_key_is_reported(raftreg_here: Raftreg) -> None:
    """It is no error, as for services."""
    assert "There was no key 'nosuch'." in raftreg_here("kv", "delete", "nosuch").out
    raftreg_here("kv", "put", "such", "1")
    assert raftreg_here("kv", "delete", "such").out == "Deleted such.\n"


def test_checks_are_shown_by_their_name(raftreg_here: Raftreg) -> None:
    """The ID is for programs, in JSON."""
    assert "Serf Health Status" in raftreg_here("health", "--node", "dev-1").out
    assert "8301" not in raftreg_here("members").out


async def test_a_failing_check_is_shown_with_its_name_and_reason() -> None:
    """`health` shows the name and not the ID. `lookup` gives the reason for its empty result."""
    check = {"CheckID": "c1", "Name": "web answers", "ServiceID": "web", "Output": "refused"}
    async with running(SystemClock()) as api:
        await api.register("n1", "web", Check={**check, "Status": "critical"})

        async def run(*words: str) -> str:
            arguments = [*words, "--http-addr", api.url]
            return (await asyncio.to_thread(CliRunner().invoke, cli, arguments)).output

        assert "web answers" in await run("health", "--service", "web")
        assert "'web' has 1 instance, none healthy: refused" in await run("lookup", "web")


def test_durations_of_options_have_units(raftreg_here: Raftreg) -> None:
    """A key's TTL takes a unit like all others. An interval without one gets the right spelling."""
    assert raftreg_here("kv", "put", "brief", "1", "--ttl", "60s").code == 0
    assert raftreg_here("kv", "delete", "brief").code == 0
    options = ("--name", "x", "--port", "1", "--check-tcp", "--interval", "10")
    ran = raftreg_here("services", "register", *options)
    assert (ran.code, "write 10s" in ran.err) == (2, True), ran.err


@pytest.mark.parametrize(("answer", "code"), [(b"n\n", 9), (b"y\n", 0)])
def test_on_a_terminal_deleting_all_keys_asks_first(
    raftreg_here: Raftreg, dev: Dev, answer: bytes, code: int
) -> None:
    """`raftreg kv delete --recurse "$PREFIX"` may have an empty variable."""
    raftreg_here("kv", "put", "precious", "1")
    person, terminal = os.openpty()
    os.write(person, answer)
    line = command_line("kv", "delete", "--recurse", "")
    done = subprocess.run(line, env=dev.environment(), stdin=terminal, stderr=terminal, check=False)
    shown = os.read(person, 4096)
    os.close(person)
    os.close(terminal)
    assert (done.returncode, b"delete ALL keys" in shown) == (code, True)
    assert raftreg_here("kv", "get", "precious").out == ("1" if code else "")


def test_inspect_shows_the_age_of_a_snapshot(raftreg_here: Raftreg, tmp_path: Path) -> None:
    """The command needs no registry."""
    file = tmp_path / "backup.snap"
    assert raftreg_here("snapshot", "save", str(file)).code == 0
    ran = raftreg_here("snapshot", "inspect", str(file))
    assert "Format 6, Raft index " in ran.out
    assert " ago" in ran.out
    assert "TABLE" in ran.out


def test_the_welcome_of_dev_names_commands_that_work_as_they_stand() -> None:
    """The commands contain the address and ports if they are not the default ones."""
    text = welcome(DevSettings(node="a").server("data"))
    assert "HTTP: 127.0.0.1:8500  DNS: 127.0.0.1:8600" in text
    assert "Open http://127.0.0.1:8500/ui/ in a browser" in text
    assert "--http-addr" not in text
    other = DevSettings(node="a", client="0.0.0.0", http_port=9000, dns_port=-1)
    text = welcome(other.server("data"))
    assert "raftreg lookup web --http-addr 127.0.0.1:9000" in text
    assert "dig" not in text
