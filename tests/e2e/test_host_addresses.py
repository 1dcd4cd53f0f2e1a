"""Real processes on hosts with several addresses, each host in a network namespace of its own."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.tools import find, unable
from tests.support.waiting import eventually

#: The host has Docker's bridge, and eth0 with the default route, which leads to its neighbour.
LINKS = """
ip link set lo up
ip link add docker0 type veth peer name container0
ip link add eth0 type veth peer name eth0 netns {neighbour}
ip addr add 172.17.0.1/16 dev docker0
ip addr add 10.77.0.5/24 dev eth0
ip addr add 10.77.0.6/24 dev eth0
ip addr add fd00::5/64 dev eth0 nodad
ip addr add fd00::6/64 dev eth0 nodad
for name in docker0 container0 eth0; do ip link set $name up; done
ip route add default via 10.77.0.1
"""
NEIGHBOUR_LINKS = """
ip link set lo up
ip addr add 10.77.0.1/24 dev eth0
ip addr add fd00::1/64 dev eth0 nodad
ip link set eth0 up
"""


class Host:
    """A network namespace, kept by a process that does nothing else.

    Args:
        stack: Ends the processes.
        folder: For their files.
        unshare: Command that makes the namespace.
    """

    def __init__(self, stack: ExitStack, folder: Path, *unshare: str) -> None:
        self._stack, self._folder = stack, folder
        folder.mkdir()
        keeper = stack.enter_context(
            subprocess.Popen(
                [*unshare, "sh", "-c", "echo ready && exec cat"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
        )
        assert keeper.stdout is not None
        if (line := keeper.stdout.readline().strip()) != "ready":
            unable(f"namespaces are not permitted ({line})")
        self.pid = keeper.pid
        self.enter = (find("nsenter"), f"-t{self.pid}", "-U", "-n", "--preserve-credentials")

    def configure(self, script: str) -> None:
        """Run commands of `ip`."""
        script = script.replace("ip ", f"{find('ip')} ")
        subprocess.run([*self.enter, "sh", "-ec", script], check=True)

    def start(self, role: str, settings: str) -> None:
        """Start raftreg with a settings file in HCL."""
        file = self._folder / "settings.hcl"
        file.write_text(f'node_name = "{self._folder.name}" data_dir = "data" {settings}')
        command = [
            *self.enter,
            sys.executable,
            "-m",
            "raftreg_cli.main",
            role,
            "--config",
            str(file),
        ]
        process = self._stack.enter_context(subprocess.Popen(command, cwd=self._folder))
        self._stack.callback(process.kill)

    async def output(self, program: str, *arguments: str) -> str:
        """Run a program, and return its output; "" if it fails."""
        command = [*self.enter, find(program), *arguments]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
        return "" if done.returncode else done.stdout.strip()

    async def get(self, address: str, path: str = "status/leader", *options: str) -> Any:
        """Return the JSON of a route; None if there is no such answer."""
        url = f"http://{address}:8500/v1/{path}"
        return json.loads(
            await self.output("curl", "-gsf", "--noproxy", "*", *options, url) or "null"
        )

    async def dig(self, address: str, name: str, *options: str) -> str:
        """Return the answer to a query. dig drops a reply from another address."""
        return await self.output(
            "dig", "+short", "+tries=1", f"@{address}", "-p8600", name, *options
        )


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[tuple[Host, Host]]:
    """A host, and its neighbour."""
    with ExitStack() as stack:
        unshare = (find("unshare"), "--net")
        host = Host(stack, tmp_path / "host", *unshare, "--map-root-user")
        neighbour = Host(stack, tmp_path / "neighbour", *host.enter, *unshare)
        host.configure(LINKS.format(neighbour=neighbour.pid))
        neighbour.configure(NEIGHBOUR_LINKS)
        yield host, neighbour


async def test_wildcards_and_the_address_that_was_asked(hosts: tuple[Host, Host]) -> None:
    host, neighbour = hosts
    host.start("dev", 'client_addr = "0.0.0.0" addresses { dns = "[::] 127.0.0.1" }')
    await eventually(lambda: host.dig("127.0.0.1", "consul.service.consul"))
    everywhere = ("10.77.0.5", "10.77.0.6", "172.17.0.1", "fd00::5", "fd00::6")
    asked = [(host, "127.0.0.53"), (host, "::1"), *((neighbour, each) for each in everywhere)]
    neighbour.configure("ip route add default via 10.77.0.5")
    query = '{"Name": "q", "Service": {"Service": "consul"}}'
    assert await host.get("[::1]", "query", "-d", query)
    for client, address in asked:
        # A prepared query is answered later, by a task.
        for name, option in (
            ("consul.service", "+notcp"),
            ("q.query", "+notcp"),
            ("q.query", "+tcp"),
        ):
            assert await client.dig(address, f"{name}.consul", option) == "127.0.0.1", address
    assert await neighbour.get("10.77.0.6")
    assert await neighbour.get("[fd00::5]") is None, "0.0.0.0 opens no IPv6 to the network"


async def test_a_wildcard_on_a_host_without_ipv6(hosts: tuple[Host, Host]) -> None:
    host, neighbour = hosts
    host.configure("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6")
    host.start("dev", 'client_addr = "0.0.0.0" addresses { dns = "::" }')
    await eventually(lambda: neighbour.dig("10.77.0.6", "consul.service.consul"))
    assert await neighbour.get("10.77.0.6")


async def test_files_without_bind_addr_work_between_two_hosts(
    hosts: tuple[Host, Host], tmp_path: Path
) -> None:
    """The agent has a list of addresses, an API on a Unix socket only, an id and its tokens."""
    host, neighbour = hosts
    node_id, api = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee", tmp_path / "api"
    (tmp_path / "web.hcl").write_text('service { name = "web" port = 80 }')
    neighbour.start(
        "server",
        """server = true bootstrap = true client_addr = "::"
        acl { enabled = true open = true tokens { master = "root" dns = "root" } }""",
    )
    host.start(
        "agent",
        f"""retry_join = ["10.77.0.1"] node_id = "{node_id}" config_dir = "{tmp_path}"
        client_addr = "127.0.0.1 {{{{ GetInterfaceIP `docker0` }}}}"
        addresses {{ http = "unix://{api}" }}
        auto_encrypt {{ tls = true }} ignored_settings = ["auto_encrypt"] ports {{ https = 8501 }}
        acl {{ tokens {{ agent = "root" dns = "root" config_file_service_registration = "root" }} }}
        """,
    )
    await eventually(lambda: host.dig("172.17.0.1", "web.service.consul"))
    assert await host.dig("127.0.0.1", "web.service.consul") == "10.77.0.5"
    assert await host.dig("fd00::1", "consul.service.consul") == "10.77.0.1"
    assert await host.dig("10.77.0.5", "web.service.consul") == ""
    own = await host.get("localhost", "agent/self?token=root", "--unix-socket", str(api))
    assert own["Config"]["NodeID"] == node_id
    assert own["DebugConfig"]["HTTPAddrs"] == [f"unix://{api}"]
    listening = await host.output("ss", "-Hltn") + " " + await neighbour.output("ss", "-Hltn")
    assert {word for word in listening.split() if word[-4:].isdigit() and ":" in word} == {
        *("127.0.0.1:8600", "172.17.0.1:8600"),
        *("127.0.0.1:8300", "0.0.0.0:8500", "[::]:8500", "0.0.0.0:8600", "[::]:8600"),
    }
