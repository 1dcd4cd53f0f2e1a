"""TCP and UDP checks: passing if the port accepts a connection, or does not refuse a datagram."""

import asyncio
import errno
from collections.abc import Coroutine
from typing import Any

from raftreg.config import split_host_port
from raftreg.errors import ConfigurationError
from raftreg.model import Status
from raftreg.runtime import resolver
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import critical, hang_up, reason, timeout_s
from raftreg_agent.checks.tls import ProbeTls


def target(text: str) -> tuple[str, int]:
    """Split "host:port".

    Raises:
        ConfigurationError: The host or port is missing.
    """
    host, port = split_host_port(text, 0)
    if port == 0:
        raise ConfigurationError(f"{text!r} is not an address: write HOST:PORT")
    return host, port


def _refuse_own_port(transport: asyncio.BaseTransport) -> None:
    """Close a probe that is connected to itself.

    The kernel may give a probe the port that it asks for, if no service has that port.

    Raises:
        ConnectionRefusedError: The probe was connected to itself.
    """
    peer = transport.get_extra_info("peername")
    if peer is not None and peer == transport.get_extra_info("sockname"):
        transport.close()
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the probe has reached itself")


class TcpRunner:
    """Runner of TCP checks: passing if the connection, and TLS if wanted, succeeds in time."""

    def __init__(self) -> None:
        self._tls = ProbeTls()

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        try:
            host, port = target(check.tcp)
            async with asyncio.timeout(timeout_s(check)):
                _, writer = await self._connect(host, port, check)
            if not check.tcp_tls:  # a handshake with itself fails
                _refuse_own_port(writer.transport)
        except TimeoutError:
            return critical(f"dial tcp {check.tcp}: no answer in {timeout_s(check):g}s", check)
        except (OSError, ConfigurationError, UnicodeError) as error:
            return critical(f"dial tcp {check.tcp}: {reason(error)}", check)
        await hang_up(writer)
        how = "TCP+TLS" if check.tcp_tls else "TCP"
        return CheckResult(Status.PASSING, f"{how} connect {check.tcp}: Success")

    def _connect(
        self, host: str, port: int, check: CheckDefinition
    ) -> Coroutine[Any, Any, tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        if not check.tcp_tls:
            return resolver.open_streams(host, port)
        name = check.tls_server_name or host
        return resolver.open_streams(host, port, ssl=self._tls.context(check), server_hostname=name)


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
        _refuse_own_port(transport)
        try:
            transport.sendto(b"hello")
            # asyncio.wait does not raise after the timeout: no answer is passing.
            await asyncio.wait((done,), timeout=timeout_s(check))
            if done.done():
                done.result()
        finally:
            transport.close()
