"""A TCP check does not get its host blocked: neither by a fake MySQL, nor by the real one."""

import asyncio
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg_agent.checks import tcp
from tests.support.streams import stream_server
from tests.support.tools import MYSQL, find, unable
from tests.support.waiting import eventually

GREETING = b"\x0a9.6.0\0"
#: MySQL counts no errors of loopback. This address exists only in the test's own namespace.
OWN_ADDRESS = "192.0.2.9"
ERRORS_MAX = 3


async def probe(port: int, host: str = "127.0.0.1") -> Status:
    check = CheckDefinition(check_id="c", name="c", kind=CheckKind.TCP, tcp=f"{host}:{port}")
    return (await tcp.TcpRunner().run(check)).status


def packet(number: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "little") + bytes([number]) + payload


@pytest.fixture
def accepted(monkeypatch):
    """Let the server's program get the connection, as on macOS or after a stall of the agent."""
    monkeypatch.delattr(socket, "TCP_QUICKACK", raising=False)


async def test_the_program_does_not_get_the_connection():
    if sys.platform != "linux":
        unable("it needs TCP_QUICKACK")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        for _ in range(20):
            assert await probe(server.getsockname()[1]) is Status.PASSING
        waiting = 0
        with suppress(BlockingIOError):
            while True:
                server.accept()[0].close()
                waiting += 1
    assert waiting < 10  # a stall of 200 ms lets a probe through


@pytest.mark.usefixtures("accepted")
@pytest.mark.parametrize("switches", [False, True])
async def test_an_accepted_probe_finishes_the_handshake(switches):
    received = []

    async def mysql(reader, writer):
        for number, said in [(0, GREETING), (2, b"\xfecaching_sha2_password\0")][: 1 + switches]:
            writer.write(packet(number, said))
            head = await reader.readexactly(4)
            received.append((head[3], await reader.readexactly(int.from_bytes(head[:3], "little"))))
        writer.write(packet(number + 2, b"\xff\x15\x04Access denied"))
        writer.close()

    async with stream_server(mysql) as port:
        assert await probe(port) is Status.PASSING
        await eventually(lambda: len(received) == 1 + switches)
    (number, login), *rest = received
    assert (number, login[32:].split(b"\0")[:2]) == (1, [b"raftreg-tcp-check", b""])
    assert rest == [(3, b"")] * switches


@pytest.mark.usefixtures("accepted", "virtual_time")
@pytest.mark.parametrize("greeting", [b"", b"SSH-2.0-OpenSSH\r\n", packet(0, b"\xffblocked")])
async def test_other_servers_get_no_byte(greeting):
    received = []

    async def other(reader, writer):
        writer.write(greeting)
        received.append(await reader.read())
        writer.close()

    async with stream_server(other) as port:
        assert await probe(port) is Status.PASSING
        await eventually(lambda: received)
    assert received == [b""]


@pytest.mark.system
@pytest.mark.full
def test_the_real_server_blocks_only_plain_connections(tmp_path):
    find("mysqld", MYSQL)
    unshare = [find("unshare"), "--map-root-user", "--net", "--mount"]
    if subprocess.run([*unshare, "true"], check=False).returncode:
        unable("it needs namespaces")
    command = [*unshare, sys.executable, "-m", __name__, tmp_path]
    subprocess.run(command, cwd=Path(__file__).parents[3], check=True)


def _is_greeted() -> bool:
    """Connect and hang up, which MySQL counts as an error."""
    with socket.create_connection((OWN_ADDRESS, 3306)) as plain:
        return plain.recv(100)[4:5] == GREETING[:1]


async def _probe_the_real_server(log: Path) -> None:
    await eventually(lambda: "port: 3306" in log.read_text(), timeout_s=120)
    for _ in range(2):
        for _ in range(10 * ERRORS_MAX):
            assert await probe(3306, OWN_ADDRESS) is Status.PASSING
        assert _is_greeted()
        vars(socket).pop("TCP_QUICKACK", None)  # the second round has accepted probes
    await eventually(lambda: not _is_greeted())


def _main(folder: Path) -> None:
    hosts, log = folder / "hosts", folder / "mysqld.log"
    hosts.write_text(f"{OWN_ADDRESS} db.test\n")  # errors count only after a reverse lookup
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
    for words in ("link set lo up", f"address add {OWN_ADDRESS}/32 dev lo"):
        subprocess.run([find("ip"), *words.split()], check=True)
    (folder / "init.sql").write_text("CREATE USER app IDENTIFIED BY 'secret';\n")
    mysqld = [MYSQL / "mysqld", "--no-defaults", "--user=root", f"--datadir={folder}/data"]
    mysqld += [f"--log-error={log}", "--socket=mysql.sock", "--mysqlx=0"]
    subprocess.run([*mysqld, "--initialize-insecure", f"--init-file={folder}/init.sql"], check=True)
    with subprocess.Popen([*mysqld, f"--max-connect-errors={ERRORS_MAX}"]) as server:
        try:
            asyncio.run(_probe_the_real_server(log))
        finally:
            server.kill()


if __name__ == "__main__":
    _main(Path(sys.argv[1]))
