"""TCP and UDP checks: passing if the port accepts a connection, or does not refuse a datagram."""

import asyncio
import errno
import socket
import struct
from contextlib import suppress
from typing import Final

from raftreg.config import split_host_port
from raftreg.errors import ConfigurationError
from raftreg.model import Status
from raftreg.runtime import resolver
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg_agent.checks import mysql
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import critical, hang_up, reason, timeout_s
from raftreg_agent.checks.tls import ProbeTls

_SEGMENTS_OUT: Final = struct.Struct("136xI")  #: Linux's `struct tcp_info`, up to `tcpi_segs_out`
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)  #: `struct linger`


def target(text: str) -> tuple[str, int]:
    """Split "host:port".

    Raises:
        ConfigurationError: The host or port is missing.
    """
    host, port = split_host_port(text, 0)
    if port == 0:
        raise ConfigurationError(f"{text!r} is not an address: write HOST:PORT")
    return host, port


def _refuse_own_port(sock: socket.socket) -> None:
    """Refuse a probe that is connected to itself.

    The kernel may give a probe the port that it asks for, if no service has that port.

    Raises:
        ConnectionRefusedError: The probe was connected to itself.
    """
    try:
        is_own = sock.getpeername() == sock.getsockname()
    except OSError:  # the server has reset the connection
        return
    if is_own:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the probe has reached itself")


def _probe_socket(row: resolver.Row) -> socket.socket:
    """Create a socket that holds back the last ACK of the TCP handshake for 200 ms, on Linux."""
    sock = socket.socket(*row[:3])
    with suppress(AttributeError, OSError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    return sock


def _has_sent_only_syn(sock: socket.socket) -> bool:
    """Return whether the server's program can't know of a connection yet; False if unknown."""
    with suppress(AttributeError, OSError, struct.error):
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _SEGMENTS_OUT.size)
        return _SEGMENTS_OUT.unpack(info) == (1,)
    return False


class TcpRunner:
    """Runner of TCP checks: passing if the connection, and TLS if wanted, succeeds in time.

    Servers such as MySQL and OpenSSH block a host whose connections end without a word. So a probe
    answers the SYN-ACK with a reset, and the server's program never gets its connection (ADR 67).
    """

    def __init__(self) -> None:
        self._tls = ProbeTls()

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        probe = self._probe_tls if check.tcp_tls else self._probe
        try:
            await probe(*target(check.tcp), check)
        except TimeoutError:
            return critical(f"dial tcp {check.tcp}: no answer in {timeout_s(check):g}s", check)
        except (OSError, ConfigurationError, UnicodeError) as error:
            return critical(f"dial tcp {check.tcp}: {reason(error)}", check)
        how = "TCP+TLS" if check.tcp_tls else "TCP"
        return CheckResult(Status.PASSING, f"{how} connect {check.tcp}: Success")

    async def _probe(self, host: str, port: int, check: CheckDefinition) -> None:
        async with asyncio.timeout(timeout_s(check)):
            sock = await resolver.connect(host, port, new_socket=_probe_socket)
        with sock:
            _refuse_own_port(sock)
            if _has_sent_only_syn(sock):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            else:
                await mysql.finish_handshake(sock)

    async def _probe_tls(self, host: str, port: int, check: CheckDefinition) -> None:
        options = {
            "ssl": self._tls.context(check),
            "server_hostname": check.tls_server_name or host,
        }
        async with asyncio.timeout(timeout_s(check)):
            _, writer = await resolver.open_streams(host, port, **options)
        await hang_up(writer)


class _Response(asyncio.DatagramProtocol):
    """Completes `done` with the first datagram, or with the ICMP error that the system reports."""

    def __init__(self, done: asyncio.Future[None]) -> None:
        self._done = done

    def datagram_received(self, data: bytes, addr: object) -> None:
        del data, addr
        if not self._done.done():
            self._done.set_result(None)

    def error_received(self, exc: Exception) -> None:
        if not self._done.done():
            self._done.set_exception(exc)


class UdpRunner:
    """Runner of UDP checks: critical if the host reports that the port is closed.

    No answer is passing, as in Consul: most services only answer requests of their own protocol.
    """

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        try:
            await self._probe(check)
        except TimeoutError:
            return critical(f"UDP connect {check.udp}: no address in {timeout_s(check):g}s", check)
        except (OSError, ConfigurationError, UnicodeError) as error:
            return critical(f"UDP connect {check.udp}: {reason(error)}", check)
        return CheckResult(Status.PASSING, f"UDP connect {check.udp}: Success")

    async def _probe(self, check: CheckDefinition) -> None:
        """Send a datagram, and wait for an answer or the end of the check's timeout.

        Raises:
            OSError: The host reports that the port is closed.
            TimeoutError: The lookup of its name has no result in time.
        """
        host, port = target(check.udp)
        loop = asyncio.get_running_loop()
        done: asyncio.Future[None] = loop.create_future()
        async with asyncio.timeout(timeout_s(check)):
            transport, _ = await resolver.connect_udp(lambda: _Response(done), host, port)
        try:
            _refuse_own_port(transport.get_extra_info("socket"))
            transport.sendto(b"hello")
            # asyncio.wait does not raise after the timeout: no answer is passing.
            await asyncio.wait((done,), timeout=timeout_s(check))
            if done.done():
                done.result()
        finally:
            transport.close()
