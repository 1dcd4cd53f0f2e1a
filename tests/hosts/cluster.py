"""The hosts of a cluster, and a reader who follows the pages on them."""

import asyncio
import json
import re
import shutil
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path

import pytest

from raftreg.schema.access.joining import parse_word
from tests.docs.page import Step, host_steps
from tests.hosts import software
from tests.hosts.rig import Host, Result, Rig
from tests.support import wheel
from tests.support.waiting import until

SERVERS = ("server-1", "server-2", "server-3")
AGENTS = ("host-1", "host-2")
#: In a page, the invitation that was printed last for that kind of host.
INVITATION = "rr1-…"
DEPLOY = "deploy/README.md"
#: Runs a test in the event loop of the fixture `pair`.
ON_PAIR = pytest.mark.asyncio(loop_scope="session")


def section(page: str, heading: str) -> list[Step]:
    """Return the steps on hosts below a heading of a page."""
    return host_steps((wheel.ROOT / page).read_text())[heading]


def moved(steps: Iterable[Step], names: dict[str, str]) -> list[Step]:
    """Return steps with some words replaced at once, such as the names of hosts."""

    def new(text: str) -> str:
        return re.sub("|".join(map(re.escape, names)), lambda found: names[found[0]], text)

    return [
        replace(step, host=new(step.host), command=new(step.command), shown=new(step.shown))
        for step in steps
    ]


def secret_in(output: str) -> str:
    """Return the secret of a token that a command has printed as JSON."""
    return re.findall(r'"SecretID": "([^"]+)"', output)[0]


def is_server(name: str) -> bool:
    """Return whether a host is for a server."""
    return name.startswith("server-")


async def deregister_all(host: Host) -> None:
    """Deregister the instances of an agent."""
    agent = "127.0.0.1:8500/v1/agent"
    for name in json.loads(await host.run(f"curl -fsS {agent}/services")):
        put = 'curl -s -X PUT -H "X-Consul-Token: $(sudo cat /etc/raftreg/host-token)"'
        await host.run(f"{put} {agent}/service/deregister/{name}")


class Cluster:
    """Hosts by name: `server-N` at 10.0.0.1N, and `host-N` at 10.0.0.2N.

    Attributes:
        followed: All steps that were run.
        prepare: Changes each new host.
    """

    def __init__(self, rig: Rig, built: Path) -> None:
        self.rig = rig
        self.hosts: dict[str, Host] = {}
        self.followed: list[Step] = []
        self.prepare: Callable[[Host], None] = lambda _host: None
        self._wheel = built
        self._invitations: dict[bool, str] = {}  # by "is for a server"

    def __getitem__(self, name: str) -> Host:
        return self.hosts[name]

    @property
    def servers(self) -> list[Host]:
        """The hosts of servers."""
        return [host for name, host in self.hosts.items() if is_server(name)]

    @property
    def agents(self) -> list[Host]:
        """The other hosts."""
        return [host for name, host in self.hosts.items() if not is_server(name)]

    async def add(self, name: str, address: str = "") -> Host:
        """Boot a new host that has the wheel in the reader's home directory."""
        host = self.hosts[name] = Host(self.rig, name)
        await host.boot(address or f"10.0.0.{1 if is_server(name) else 2}{name[-1]}")
        software.provide(host, self._wheel)
        self.prepare(host)
        return host

    async def install(self, *hosts: Host) -> None:
        """Give hosts what the line for the install writes."""
        (line,) = section(DEPLOY, "Install")
        await software.install(hosts, line.command, self._wheel.with_suffix(".tar"))

    async def set_up(self) -> None:
        """Make three servers and two agents by the lines of README.md."""
        await self.install(*await asyncio.gather(*map(self.add, SERVERS + AGENTS)))
        await self.init_and_join()

    async def set_up_pair(self) -> None:
        """Make `server-1`, and the agent `host-1` with a copy of `deploy/`."""
        await self.install(*await asyncio.gather(*map(self.add, ("server-1", "host-1"))))
        await self.run("server-1", "sudo raftreg init")
        await self.run("host-1", f"sudo raftreg join {INVITATION}")
        shutil.copytree(wheel.ROOT / "deploy", self["host-1"].home / "deploy")

    async def init_and_join(self) -> None:
        """Make the cluster of `set_up` from hosts on which raftreg is installed."""
        await self.follow(section("README.md", "A real cluster"))
        await self.run("host-2", f"sudo raftreg join {INVITATION}")

    async def lose(self, name: str) -> None:
        """Switch a host off for good."""
        await self.hosts.pop(name).power_off()

    async def follow(self, steps: Iterable[Step]) -> None:
        """Run steps, and assert that each succeeds with the output that the page shows.

        A step that only reads is repeated until it does.
        """
        for step in steps:
            if step.only_reads:
                await until(step.command, lambda step=step: self._as_shown(step), poll_s=0.5)
            else:
                await self._as_shown(step)
            self.followed.append(step)

    async def attempt(self, name: str, command: str) -> Result:
        """Run a command that may fail; it may take an invitation."""
        return await self[name].attempt(self._with_invitation(name, command))

    async def run(self, name: str, command: str) -> str:
        """Run a command that must succeed; it may take an invitation, or print one."""
        output = await self[name].run(self._with_invitation(name, command))
        for word in re.findall(r"\brr1-[\w-]{20,}", output):
            self._invitations[parse_word(word).server] = word
        return output

    def _with_invitation(self, name: str, command: str) -> str:
        for_server = is_server(name) and "invite revoke" not in command
        return command.replace(INVITATION, self._invitations.get(for_server, INVITATION))

    async def _as_shown(self, step: Step) -> bool:
        if step.keeps_running:
            return await self._started(step)
        command = step.command
        if step.exit_code:
            command = f"{command}\ntest $? = {step.exit_code}"
        output = await self.run(step.host, command)
        where = f"line {step.line}: {step.host}$ {step.command}"
        assert step.accepts(output), f"{where}\nshown:\n{step.shown}printed:\n{output}"
        return True

    async def _started(self, step: Step) -> bool:
        """Start a step that keeps running, and wait for the output that the page shows."""
        log = self[step.host].logs / f"line-{step.line}.log"
        with log.open("w") as file:
            await self[step.host].start(step.command, stdout=file)

        async def is_shown() -> bool:
            assert step.accepts(output := log.read_text()), output
            return True

        return await until(step.command, is_shown)
