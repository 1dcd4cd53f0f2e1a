"""Gives each host a network namespace, and connects them by a switch that can inject faults."""

import asyncio
import contextlib
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from jepsen_like.environment import switch
from jepsen_like.environment.api import PairCount, Rule
from jepsen_like.environment.fabric import (
    BadRule,
    GetCounts,
    Reply,
    Request,
    SetAddresses,
    SetRules,
)
from jepsen_like.environment.switch import Port, Setup

CLIENT: Final = "client"  #: host of the clients and the nemesis: the namespace of this process
PREFIX_BITS: Final = 16
HOSTS_MAX: Final = 200
_START_S: Final = 30.0
_ANSWER_S: Final = 10.0
_END_S: Final = 5.0


class NetworkLost(Exception):
    """The switch does not start, has ended or does not respond; the text has the reason."""


def address_of(number: int) -> str:
    """Return the address of a host, without prefix length; 254 is the host of the clients."""
    return f"10.77.0.{number}"


def second_address(first: str) -> str:
    """Return the other address of a host. Its kernel never chooses that one as a source."""
    network, _, number = first.rsplit(".", 2)
    return f"{network}.1.{number}"


class SwitchedNetwork:
    """Implements `api.Network` with the process of the switch.

    Args:
        reader, writer: The control connection.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._turn = asyncio.Lock()

    async def set_rules(self, rules: Mapping[tuple[str, str], Rule]) -> None:
        """Replace all rules.

        Raises:
            BadRule: A rule is invalid; no rule was changed.
            NetworkLost: The switch does not respond.
        """
        named = [(source, target, rule) for (source, target), rule in rules.items()]
        await self._ask(SetRules(named))

    async def counts(self) -> dict[tuple[str, str], PairCount]:
        """Return the packet counters by (source, target).

        Raises:
            NetworkLost: The switch does not respond.
        """
        answer = await self._ask(GetCounts())
        return {(source, target): count for source, target, count in answer.counts}

    async def assign(self, hosts: Mapping[str, str]) -> None:
        """Give hosts, by name, an address and its `second_address` instead of those that they have.

        Raises:
            NetworkLost: The kernel rejects it, or the switch does not respond.
        """
        both = {name: [first, second_address(first)] for name, first in hosts.items()}
        for name, addresses in both.items():
            added = (f"addr add {each}/{PREFIX_BITS} dev {switch.DEVICE}\n" for each in addresses)
            steps = f"addr flush dev {switch.DEVICE}\n{''.join(added)}"
            await _ip("-netns", name, "-batch", "-", steps=steps)
        await self._ask(SetAddresses(both))

    async def _ask(self, request: Request) -> Reply:
        """Send a request to the switch and return the response.

        After a timeout no more can be sent.
        """
        async with self._turn:
            try:
                self._writer.write(msgspec.json.encode(request) + b"\n")
                answer = await self.answer(_ANSWER_S)
            except BaseException:
                # A late response would be taken for that of the next request.
                self._writer.close()
                raise
        if answer.error:
            raise BadRule(answer.error)
        return answer

    async def answer(self, timeout_s: float) -> Reply:
        """Read one response.

        Raises:
            NetworkLost: No response came in time.
        """
        try:
            async with asyncio.timeout(timeout_s):
                line = await self._reader.readline()
                return msgspec.json.decode(line, type=Reply)
        except TimeoutError as error:
            raise NetworkLost(f"the switch did not answer within {timeout_s:g} s") from error
        except (ConnectionError, ValueError) as error:
            raise NetworkLost(f"the switch has ended: {error}") from error


@contextlib.asynccontextmanager
async def open_network(
    hosts: Mapping[str, str], *, seed: int, log: Path
) -> AsyncIterator[SwitchedNetwork]:
    """Create a namespace for each host, and the switch; remove all of them at the end.

    Args:
        hosts: First addresses by name. The namespace of this process is added as `CLIENT`.
        seed: Random seed for losses, duplicates and jitter.
        log: File for the errors of the switch.

    Raises:
        NetworkLost: The network can't be created; the text has the reason.
    """
    if not 0 < len(hosts) <= HOSTS_MAX:
        raise NetworkLost(f"{len(hosts)} hosts; there can be 1 to {HOSTS_MAX}")
    ports = [
        Port(name, f"{address}/{PREFIX_BITS}", str(switch.namespace_file(name)))
        for name, address in hosts.items()
    ]
    ports.append(Port(CLIENT, f"{address_of(254)}/{PREFIX_BITS}"))
    async with contextlib.AsyncExitStack() as stack:
        for name in hosts:
            await _ip("netns", "add", name)
            stack.push_async_callback(_ip, "netns", "delete", name)
        network = await stack.enter_async_context(_run_switch(Setup(ports, seed), log))
        await network.assign(hosts)
        yield network


@contextlib.asynccontextmanager
async def _run_switch(setup: Setup, log: Path) -> AsyncIterator[SwitchedNetwork]:
    """Run the switch's process while a block runs. The block begins when the switch works."""
    ours, theirs = socket.socketpair()
    with theirs:
        process = _spawn(theirs, log)
    try:
        # A response has the counters of up to HOSTS_MAX squared pairs.
        reader, writer = await asyncio.open_unix_connection(sock=ours, limit=64 << 20)
        network = SwitchedNetwork(reader, writer)
        try:
            writer.write(msgspec.json.encode(setup) + b"\n")
            answer = await network.answer(_START_S)
            if answer.error:
                raise NetworkLost(f"the switch can't work: {answer.error} (see {log})")
            yield network
        finally:
            writer.close()
    finally:
        ours.close()
        await asyncio.to_thread(_end, process)


def _spawn(control: socket.socket, log: Path) -> subprocess.Popen[bytes]:
    """Start the switch's process, with the socket for requests as its stdin."""
    with log.open("ab") as output:
        return subprocess.Popen(
            [sys.executable, "-m", switch.__name__],
            stdin=control.fileno(),
            stdout=output,
            stderr=output,
            start_new_session=True,
        )


def _end(process: subprocess.Popen[bytes]) -> None:
    """Wait until the switch has ended, which it does when the connection is closed; kill it after
    `_END_S`.
    """
    try:
        process.wait(_END_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


async def _ip(*arguments: str, steps: str = "") -> None:
    result = await asyncio.to_thread(
        subprocess.run,
        ["ip", *arguments],
        input=steps.encode(),
        capture_output=True,
        check=False,
        timeout=_START_S,
    )
    if result.returncode != 0:
        words = result.stderr.decode("utf-8", "replace").strip()
        raise NetworkLost(f"ip {' '.join(arguments)}: {words}")


def prefix(name: str) -> Sequence[str]:
    """Return the start of a command line that runs the rest on a host, in the same process."""
    return ("nsenter", f"--net={switch.namespace_file(name)}", "--")
