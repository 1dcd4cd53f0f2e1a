"""The sockets of HTTP and DNS outlive a process in the file descriptor store of systemd."""

import asyncio
import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import dns.asyncquery
import dns.message
import pytest

from raftreg_agent.process.ending import RESTART_SIGNAL
from tests.e2e.api import Api
from tests.e2e.cluster import DNS_PORT, HTTP_PORT, clean_environment, raftreg
from tests.e2e.conftest import NewCluster
from tests.support.waiting import LIMIT_S, until

#: Runs a command with the descriptors in its first argument, as sd_listen_fds(3) describes.
PASS_ON = """
import fcntl, os, sys
given = [fcntl.fcntl(int(fd), fcntl.F_DUPFD_CLOEXEC, 900) for fd in sys.argv[1].split()]
for fd in sys.argv[1].split():
    os.close(int(fd))
for number, fd in enumerate(given, 3):
    os.dup2(fd, number)
    os.set_blocking(number, True)
os.execve(sys.argv[2], sys.argv[2:], os.environ | {"LISTEN_PID": str(os.getpid())})
"""


class Systemd:
    """Plays systemd's part for one unit.

    Attributes:
        store: The stored descriptors by name.
    """

    def __init__(self, path: Path) -> None:
        self.store: dict[str, int] = {}
        self._path = str(path)
        self._ready = asyncio.Event()
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(self._path)
        asyncio.get_running_loop().add_reader(self._socket, self._receive)

    def close(self) -> None:
        """Close the socket for notifications, and all stored ones."""
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()
        for descriptor in self.store.values():
            os.close(descriptor)

    def _receive(self) -> None:
        data, descriptors, _, _ = socket.recv_fds(self._socket, 4096, 1)
        message = dict(line.split("=") for line in data.decode().splitlines())
        if "FDSTORE" in message:
            self.store[message["FDNAME"]] = descriptors.pop()
        elif "FDSTOREREMOVE" in message:
            os.close(self.store.pop(message["FDNAME"]))
        elif "READY" in message:
            self._ready.set()
        for descriptor in descriptors:
            os.close(descriptor)

    @asynccontextmanager
    async def running(self, *arguments: str) -> AsyncIterator[None]:
        """Run raftreg during a block, and end it for a restart."""
        self._ready.clear()
        own = {"NOTIFY_SOCKET": self._path, "FDSTORE": "8", "LISTEN_FDNAMES": ":".join(self.store)}
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", PASS_ON, " ".join(map(str, self.store.values()))),
            *raftreg(*arguments),
            pass_fds=tuple(self.store.values()),
            env=clean_environment() | own,
        )
        try:
            await asyncio.wait_for(self._ready.wait(), LIMIT_S)
            yield
            process.send_signal(RESTART_SIGNAL)
            assert await process.wait() == 0
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()


@pytest.fixture
async def systemd(tmp_path: Path) -> AsyncIterator[Systemd]:
    made = Systemd(tmp_path / "notify")
    yield made
    made.close()


@pytest.mark.parametrize("kind", ["agent", "server"])
async def test_callers_wait_for_the_next_process(
    api: Api, new_cluster: NewCluster, systemd: Systemd, kind: str
) -> None:
    """It answers what was sent while no process ran, and closes the sockets of former settings."""
    cluster = new_cluster(servers=1, agents=1)
    host = cluster.members[kind == "agent"]
    flags = [kind, "--node", host.name, "--data-dir", str(host.data_dir)]
    flags += ["--bind", host.address, "--client", host.address]
    if kind == "agent":
        cluster.start(cluster.servers)
        flags += ["--join", cluster.servers[0].address]

    async def resolves() -> bool:
        await api.register(host, "web")
        return bool(await api.addresses(host, "web"))

    async with systemd.running(*flags):
        await until("the instance in DNS", resolves)

    query = dns.message.make_query("web.service.consul", "A")
    by_http, to_http = await asyncio.open_connection(host.address, HTTP_PORT)
    to_http.write(b"GET /v1/health/service/web HTTP/1.0\r\n\r\n")
    by_dns = asyncio.gather(
        dns.asyncquery.udp(query, host.address, port=DNS_PORT),
        dns.asyncquery.tcp(query, host.address, port=DNS_PORT),
    )
    async with systemd.running(*flags):
        assert b'"web-at-' in await by_http.read()
        assert [answer.answer[0][0].address for answer in await by_dns] == [host.address] * 2
    to_http.close()

    async with systemd.running(*flags, "--dns-port", "-1"):
        assert list(systemd.store) == [f"tcp-{host.address}-{HTTP_PORT}"]
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(host.address, DNS_PORT)
