"""A datacenter that moves from Consul to raftreg: its hosts, and look-ups on each of them."""

import asyncio
import signal
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import dns.asyncquery
import dns.message
import dns.rcode
from click.testing import CliRunner

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg_cli.main import cli
from tests.cli.conftest import command_line
from tests.examples.programs import Program, Programs
from tests.support.tools import find

#: Management token of both registries, and the token of programs.
ADMIN = "0f1b6a0e-0a1e-4d5a-8c1a-00000000000a"
PROGRAM = "0f1b6a0e-0a1e-4d5a-8c1a-00000000000b"
SERVICE_PORT = 9000
#: A key that programs read on every host.
KEY = "config/web"
RAFTREG_HTTP = 18500
_ASKED_EVERY_S = 0.1
#: Resolvers ask again when they get no answer.
_DNS_ANSWER_S = 1.0
_PATIENCE_S = 60.0

_CONSUL = """
node_name = "{name}"
data_dir = "{directory}/consul"
bind_addr = "{address}"
client_addr = "{address}"
retry_join = [{joins}]
retry_interval = "1s"
disable_update_check = true
performance {{ raft_multiplier = 1 }}
primary_datacenter = "dc1"
acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ agent = "{admin}" {master} }}
}}
"""
_RAFTREG = """
node = "{node}"
data_dir = "{directory}/{kind}"
bind = "{address}"
client = "{address}"
join = [{joins}]
lease_ttl_s = 60.0
"""


class Host:
    """A host with a service, which Consul's agent or raftreg's knows.

    Args:
        name: Its name in both registries.
        address: Its loopback address.
        directory: For its files.
        is_server: A server of Consul, and one of raftreg, run there.
    """

    def __init__(self, name: str, address: str, directory: Path, *, is_server: bool) -> None:
        self.name = name
        self.address = address
        self.is_server = is_server
        self.directory = directory
        self.http = f"{address}:8500"
        self.consul: Program | None = None
        self.agent: Program | None = None

    async def request(self, method: str, path: str, body: Any = None, token: str = ADMIN) -> Any:
        """Send a request to the agent of this host."""
        async with RegistryClient([self.http], token=token) as client:
            response = await client.request(method, path, json=body)
            return response.json() if response.body else None

    async def register(self) -> bool:
        """Register the service; return False while the agent can't do that."""
        check = {"TCP": f"{self.address}:{SERVICE_PORT}", "Interval": "1s", "Status": "passing"}
        body = {"Name": "web", "Address": self.address, "Port": SERVICE_PORT, "Check": check}
        try:
            await self.request("PUT", "/v1/agent/service/register", body, PROGRAM)
        except RaftregError:
            return False
        return True

    async def is_raftregs(self) -> bool:
        """Return whether raftreg's agent has the ports of Consul's."""
        with suppress(RaftregError):
            return "RaftregVersion" in (await self.request("GET", "/v1/agent/self"))["Config"]
        return False


class Datacenter:
    """All hosts.

    Args:
        directory: For files and logs.
        addresses: Addresses of the hosts.
        servers: Number of hosts with servers; they come first.
    """

    def __init__(self, directory: Path, addresses: Sequence[str], servers: int) -> None:
        self.hosts = [
            Host(f"host-{number}", address, directory / str(number), is_server=number <= servers)
            for number, address in enumerate(addresses, 1)
        ]
        self.servers = self.hosts[:servers]
        self.programs = Programs(directory)
        (directory / "token").write_text(ADMIN)
        self._token_file = directory / "token"

    def start_consul(self, host: Host) -> None:
        """Start Consul's agent, which may be a server."""
        joins = ", ".join(f'"{each.address}"' for each in self.servers)
        master = f'master = "{ADMIN}"' if host.is_server else ""
        text = _CONSUL.format(joins=joins, admin=ADMIN, master=master, **_fields(host))
        if host.is_server:
            text += f"server = true\nbootstrap_expect = {len(self.servers)}\n"
        file = host.directory / "consul.hcl"
        host.directory.mkdir(exist_ok=True)
        file.write_text(text)
        command = [find("consul"), "agent", f"-config-file={file}"]
        host.consul = self.programs.start(f"consul-{host.name}", command)

    def start_server(self, host: Host) -> Program:
        """Start a server of raftreg beside Consul's."""
        consul = ", ".join(f'"{each.http}"' for each in self.servers)
        joins = ", ".join(f'"{each.address}:18300"' for each in self.servers)
        more = (
            f"http_port = {RAFTREG_HTTP}\ndns_port = 18600\nraft_port = 18300\n"
            f"bootstrap_expect = {len(self.servers)}\n"
            f"[consul]\naddresses = [{consul}]\n"
            f"[acl]\nenabled = true\nenforce = true\n"
            f'initial_management_token_file = "{self._token_file}"\n'
        )
        return self._start(host, "server", f"raft-{host.name}", joins, more)

    def start_agent(self, host: Host) -> None:
        """Start raftreg's agent beside Consul's."""
        joins = ", ".join(f'"{each.address}:{RAFTREG_HTTP}"' for each in self.servers)
        more = (
            f'replace_consul = "{host.directory}/consul"\n'
            f'[acl]\nagent_token_file = "{self._token_file}"\n'
        )
        host.agent = self._start(host, "agent", host.name, joins, more)

    def _start(self, host: Host, kind: str, node: str, joins: str, more: str) -> Program:
        text = _RAFTREG.format(node=node, kind=kind, joins=joins, **_fields(host))
        file = host.directory / f"{kind}.toml"
        file.write_text(text + more)
        return self.programs.start(f"{kind}-{host.name}", command_line(kind, "--config", str(file)))

    def _bridge(self, name: str, *arguments: str) -> list[str]:
        consul = ",".join(host.http for host in self.servers)
        raftreg = ",".join(f"{host.address}:{RAFTREG_HTTP}" for host in self.servers)
        tokens = ["--consul-token-file", self._token_file, "--token-file", self._token_file]
        both = ["--consul", consul, "--http-addr", raftreg]
        return ["bridge", name, *arguments, *both, *map(str, tokens)]

    def start_bridge(self) -> Program:
        """Start a bridge."""
        return self.programs.start("bridge", command_line(*self._bridge("run")))

    async def run(self, name: str, *arguments: str) -> str:
        """Run another command of `raftreg bridge`, which must succeed; return its output."""
        ran = await asyncio.to_thread(CliRunner().invoke, cli, self._bridge(name, *arguments))
        assert ran.exit_code == 0, ran.output
        return ran.output

    async def stop_consul(self, host: Host) -> None:
        """Stop Consul's agent on a host, as systemd does."""
        host.consul.send(signal.SIGTERM)
        assert await asyncio.to_thread(host.consul.ended_within, 30), host.consul.tail()


def _fields(host: Host) -> dict[str, str]:
    return {"name": host.name, "address": host.address, "directory": str(host.directory)}


class LookUps:
    """Look-ups of a service and a key on each host, until the task is cancelled.

    Args:
        hosts: The hosts. Each has an instance of the service.

    Attributes:
        number: Number of answers by kind.
        wrong: Answers that lacked an instance, with the step of the move.
        step: The present step.
        changing: Hosts on which Consul's agent starts or stops. It refuses some requests then.
    """

    def __init__(self, hosts: Iterable[Host]) -> None:
        self._hosts = list(hosts)
        self._addresses = {host.address for host in self._hosts}
        self.number = {"http": 0, "dns": 0, "key": 0}
        self.wrong: list[str] = []
        self.step = ""
        self.changing: set[Host] = set()

    async def run(self) -> None:
        """Ask on all hosts."""
        async with asyncio.TaskGroup() as group:
            for host in self._hosts:
                group.create_task(self._ask_http(host))
                group.create_task(self._ask_dns(host))
                group.create_task(self._read_key(host))

    async def _ask_http(self, host: Host) -> None:
        async with RegistryClient([host.http], token=PROGRAM, timeout_s=_PATIENCE_S) as client:
            while True:
                await asyncio.sleep(_ASKED_EVERY_S)
                try:
                    found = await client.health.service("web", passing=True)
                except RaftregError as error:
                    self._refused("http", host, error.message)
                    continue
                missing = self._addresses - {entry.service.address for entry in found}
                self._note("http", host, f"no {missing}" if missing else "")

    async def _read_key(self, host: Host) -> None:
        async with RegistryClient([host.http], token=PROGRAM, timeout_s=_PATIENCE_S) as client:
            while True:
                await asyncio.sleep(_ASKED_EVERY_S)
                try:
                    found = await client.kv.get(KEY)
                except RaftregError as error:
                    self._refused("key", host, error.message)
                    continue
                self._note("key", host, "" if found else "missing")

    async def _ask_dns(self, host: Host) -> None:
        query = dns.message.make_query("web.service.consul", "A")
        while True:
            await asyncio.sleep(_ASKED_EVERY_S)
            answer = await _resolved(query, host.address)
            if answer.rcode() == dns.rcode.SERVFAIL:
                self._refused("dns", host, "SERVFAIL")
                continue
            found = {row.address for rows in answer.answer for row in rows}
            is_right = found and found <= self._addresses
            self._note("dns", host, "" if is_right else f"{answer.rcode()} {found}")

    def _refused(self, kind: str, host: Host, reason: str) -> None:
        if host not in self.changing:
            self._note(kind, host, reason)

    def _note(self, kind: str, host: Host, fault: str) -> None:
        self.number[kind] += 1
        if fault:
            self.wrong.append(f"{self.step}: {kind} on {host.name}: {fault}")


async def _resolved(query: dns.message.Message, server: str) -> dns.message.Message:
    """Return the answer to a DNS query, which is repeated as resolvers do."""
    async with asyncio.timeout(_PATIENCE_S):
        while True:
            with suppress(OSError):
                async with asyncio.timeout(_DNS_ANSWER_S):
                    return await dns.asyncquery.udp(query, server, port=8600)
            await asyncio.sleep(_ASKED_EVERY_S)
