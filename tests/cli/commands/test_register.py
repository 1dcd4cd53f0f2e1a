"""`raftreg services register` checks what it registers."""

import json
import socket
from functools import partial

import pytest

from tests.support.ports import free_port
from tests.support.waiting import eventually


@pytest.fixture
def register(raftreg):
    yield partial(raftreg, "services", "register", "--name", "probed")
    raftreg("services", "deregister", "probed")


@pytest.fixture
def checks(raftreg):
    def statuses():
        (entry,) = json.loads(raftreg("services", "show", "probed", "--json").out)
        return {each["Type"]: each["Status"] for each in entry["Checks"] if each["ServiceID"]}

    return statuses


async def test_a_port_passes_while_its_program_listens(register, checks, dev):
    with socket.create_server((dev.address, 0)) as program:
        ran = register("--port", str(program.getsockname()[1]), "--interval", "1s")
        assert (ran.code, ran.err) == (0, "")
        await eventually(lambda: checks() == {"tcp": "passing"})
    await eventually(lambda: checks() == {"tcp": "critical"})


def test_a_program_at_another_address_is_not_passing(register, checks):
    with socket.create_server(("127.0.0.77", 0)) as program:
        ran = register("--port", str(program.getsockname()[1]))
        assert (ran.code, "connection refused" in ran.err) == (0, True)
        assert checks() == {"tcp": "critical"}


async def test_an_http_check_does_not_vouch_for_the_port(register, checks, dev):
    options = ("--port", str(free_port()), "--check-http", f"http://{dev.http}/v1/status/leader")
    register(*options)
    await eventually(lambda: checks() == {"http": "passing", "tcp": "critical"})
    register(*options, "--no-check")
    assert checks() == {"http": "passing"}


def test_no_check_removes_the_check_of_an_earlier_registration(register, checks):
    port = str(free_port())
    register("--port", port)
    assert register("--port", port, "--no-check").err == ""
    assert checks() == {}
    assert register("--port", port, "--no-check", "--check-tcp").code == 2


@pytest.mark.parametrize(
    "address", ["http://web", "127.0.0.1:80", "web/", "a b", "127.0.0.256", "0.0.0.0", "[::1]"]
)
def test_an_invalid_address_is_refused(raftreg_here, address, tmp_path):
    file = tmp_path / "web.json"
    file.write_text(json.dumps({"service": {"name": "astray", "address": address}}))
    options = ("--name", "astray", "--address", address)
    for words in (
        ("services", "register", *options),
        ("services", "register", str(file)),
        ("run", *options, "--", "true"),
    ):
        ran = raftreg_here(*words)
        assert (ran.code, "is no address for callers" in ran.err) == (2, True)
    assert raftreg_here("services", "show", "astray").code == 4


@pytest.mark.parametrize("address", ["::1", "localhost", "db_1.example.test.", "3com.test"])
def test_addresses_and_names_are_accepted(register, address):
    assert register("--address", address).code == 0


def test_ids_that_are_taken_are_refused(raftreg_here, tmp_path):
    def register(*services):
        (file := tmp_path / "shop.json").write_text(json.dumps({"services": services}))
        return raftreg_here("services", "register", str(file))

    first = {"name": "store", "id": "store-v1", "check": {"id": "store-port", "ttl": "1h"}}
    ran = register(first, first | {"port": 2})
    assert (ran.code, "services[1]: the instance 'store-v1'" in ran.err) == (2, True)
    assert raftreg_here("services", "show", "store").code == 4
    assert register(first).code == 0
    ran = register(first | {"id": "store-v2"})
    assert (ran.code, 'belongs to the instance "store-v1"' in ran.err) == (2, True)
    assert raftreg_here("services", "deregister", "store-v1").code == 0
