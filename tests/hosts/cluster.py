"""The hosts of a cluster, and a reader who follows the pages on them."""

from __future__ import annotations

import re
from pathlib import Path

from tests.docs.page import Step, host_steps
from tests.hosts import software
from tests.hosts.rig import Host, Rig
from tests.support import wheel

SERVERS = ("server-1", "server-2", "server-3")
AGENTS = ("host-1", "host-2")


def section(page: str, heading: str) -> list[Step]:
    """Return the steps on hosts below a heading of a page."""
    return host_steps((wheel.ROOT / page).read_text())[heading]


def secret_in(output: str) -> str:
    """Return the secret of a token that a command has printed as JSON."""
    return re.findall(r'"SecretID": "([^"]+)"', output)[0]


class Cluster:
    """Hosts by name: `server-N` at 10.0.0.1N, and `host-N` at 10.0.0.2N.

    Attributes:
        token: A management token, once a test has set it.
    """

    def __init__(self, rig: Rig, built: Path) -> None:
        self.rig = rig
        self._wheel = built
        self.hosts: dict[str, Host] = {}
        self.token = ""

    def __getitem__(self, name: str) -> Host:
        return self.hosts[name]

    @property
    def servers(self) -> list[Host]:
        """The hosts of servers."""
        return [host for name, host in self.hosts.items() if name.startswith("server-")]

    @property
    def agents(self) -> list[Host]:
        """The other hosts."""
        return [host for host in self.hosts.values() if host not in self.servers]

    async def add(self, name: str, address: str = "") -> Host:
        """Boot a new host that has the wheel in the reader's home directory."""
        own = f"10.0.0.{1 if name.startswith('server-') else 2}{name[-1]}"
        host = self.hosts[name] = Host(self.rig, name)
        await host.boot(address or own)
        await software.provide(host, self._wheel)
        return host
