"""Checks probe the address that callers get, and an address that they can't use is reported."""

import socket

import pytest
from msgspec.structs import replace

from raftreg.model import ServiceInstance, Status
from raftreg_agent.process.listening_ports import listening_ports
from raftreg_agent.process.own_address import source_address
from raftreg_agent.registration import addresses
from raftreg_cli.commands.definition import ServiceOptions, definition
from tests.agent.registry import registry
from tests.support.waiting import eventually

HOST = "127.0.0.77"
#: Announced by a host behind NAT. Nothing connects to it.
NAT = "192.0.2.77"


@pytest.mark.parametrize(
    ("address", "bound", "reason"),
    [
        ("", ["127.0.0.1", "::1"], "listens only on 127.0.0.1, ::1"),
        ("fd00::1", ["0.0.0.0"], "listens only on 0.0.0.0"),
        ("localhost", ["0.0.0.0"], "loopback"),
        ("http://web", [], "neither"),
        ("10.0.0.1:80", [], "neither"),
        ("", ["127.0.0.1", "10.0.0.1"], None),
        ("", ["0.0.0.0"], None),
        ("", ["::"], None),
        ("", [], None),
        ("[FD00:0::1]", ["fd00::1"], None),
        ("172.17.0.2", ["127.0.0.1"], None),  # a container; the listener is another program
        ("db.example.test", ["127.0.0.1"], None),
    ],
)
def test_unusable_addresses(address, bound, reason):
    row = ServiceInstance(node="n", id="web-1", name="web", address=address, port=80)
    found = addresses.address_problem(row, "10.0.0.1", bound, {"10.0.0.1", "fd00::1"}.__contains__)
    assert reason in found.fact if reason else found is None


def test_listeners_are_read_without_connections():
    with socket.create_server((HOST, 0)) as server:
        address = server.getsockname()
        with socket.create_connection(address, source_address=(HOST, 0)) as client:
            found = listening_ports()
            assert HOST in found[address[1]]
            assert HOST not in found.get(client.getsockname()[1], ())


def test_the_source_address_is_that_of_the_route():
    assert (source_address("127.0.0.1"), source_address("a-name")) == ("127.0.0.1", "")


@pytest.mark.parametrize("address", ["", HOST])
@pytest.mark.parametrize(
    ("announced", "bound", "sidecar", "is_usable"),
    [
        (HOST, HOST, False, True),
        (HOST, "127.0.0.1", False, False),
        (HOST, "127.0.0.1", True, True),
        (NAT, HOST, False, True),
        (NAT, "127.0.0.1", False, False),
        (NAT, "127.0.0.1", True, True),
    ],
)
async def test_the_check_follows_the_instance(
    address, announced, bound, sidecar, is_usable, monkeypatch
):
    monkeypatch.setattr(addresses, "source_address", {NAT: HOST}.get)
    async with registry() as found:
        local, agent = found.local, found.local.client.agent
        local.state.node = replace(local.node, address=announced)
        with socket.create_server((bound, 0)) as program:
            port = program.getsockname()[1]
            options = ServiceOptions(name="web", address=address, port=port, interval_s=1)
            await agent.register_service(definition(options))
            if sidecar:
                proxy = {"DestinationServiceName": "web", "DestinationServiceID": "web"}
                body = {"Name": "web-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
                await agent.register_service(body)
            machine = local.state.checks["service:web"].machine
            said = f"{bound}:{port}: Success" if is_usable else f"{HOST}:{port}: connection refused"
            await eventually(lambda: said in machine.output)
            assert (machine.status is Status.PASSING) == is_usable

            await local.watch.addresses.look()
            assert not list(local.watch.addresses.problems())
            monkeypatch.setattr(addresses, "LASTING_S", 0)
            shown = [it for it in local.problems.all() if "listens only on" in it.fact]
            assert bool(shown) == (not is_usable and HOST in {address, announced})
        await local.watch.addresses.look()
        assert all(it.warning for it in local.watch.addresses.problems())


async def test_a_listener_that_has_gone_is_missed_if_no_check_would_notice(monkeypatch):
    monkeypatch.setattr(addresses, "LASTING_S", 0)
    async with registry() as found:
        local, agent = found.local, found.local.client.agent

        async def missed():
            await local.watch.addresses.look()
            return [it.part for it in local.watch.addresses.problems() if "no longer" in it.fact]

        with socket.create_server((HOST, 0)) as program:
            place = {"Address": HOST, "Port": program.getsockname()[1]}
            await agent.register_service({"Name": "plain", **place})
            await agent.register_service({"Name": "checked", "Check": {"TTL": "1h"}, **place})
            assert await missed() == []
        await agent.register_service({"Name": "forwarded", **place})
        assert await missed() == ["plain"]
        await agent.maintenance(True)
        assert await missed() == []


def test_the_remedy_names_the_address_to_register():
    row = ServiceInstance(node="n", id="web-1", name="web", address="10.0.0.1/24", port=80)
    found = addresses.address_problem(row, "10.0.0.1", (), lambda _: None)
    assert "write only 10.0.0.1," in found.remedy
