"""Process that connects the hosts: `python -m jepsen_like.environment.switch`.

Each host is a network namespace with one tun device (tun(4), point-to-point, no Ethernet). This
process has the other ends and forwards IPv4 packets by their destination address, under the rules
of `fabric`. Its standard input is a Unix stream socket: first a line `Setup`, then requests; each
request and response is one line of JSON. The process ends when the socket is closed.

`network` starts it. It needs CAP_NET_ADMIN and CAP_SYS_ADMIN and changes the interfaces of the
given namespaces, so it must run in a sandbox (`sandbox`).
"""

import contextlib
import fcntl
import ipaddress
import os
import select
import socket
import struct
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from jepsen_like.environment.fabric import (
    BadRule,
    Fabric,
    GetCounts,
    Link,
    Reply,
    Request,
    SetAddresses,
    SetRules,
)
from raftreg.runtime.clock import SystemClock

DEVICE: Final = "lan0"  #: name of the device in each host
MTU_BYTES: Final = 9000
LINE_BYTES_MAX: Final = 4 << 20
_READS_MAX: Final = 64  #: packets read from one host before the next one
_QUEUE_PACKETS: Final = 4000  #: queue of the kernel for each host
_IDLE_MS: Final = -1
_PRIORITY: Final = -10

_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_NO_PI: Final = 0x0001 | 0x1000


class Port(msgspec.Struct, frozen=True):
    """A host that is connected to the switch.

    Attributes:
        name: Name in rules and counters.
        address: IPv4 address with prefix length, such as "10.77.0.1/24".
        namespace: File of its network namespace; "": the namespace of the switch.
    """

    name: str
    address: str
    namespace: str = ""


class Setup(msgspec.Struct, frozen=True):
    """The first line that the switch reads: its ports and its random seed."""

    ports: list[Port]
    seed: int = 0


def open_port(port: Port) -> int:
    """Create a host's device in its namespace, with its address; return the switch's end.

    The calling thread is in its own namespace again afterwards.

    Raises:
        OSError: The kernel rejects it.
        subprocess.CalledProcessError: `ip` failed; see its message on standard error.
    """
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        if port.namespace:
            there = os.open(port.namespace, os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.setns(there, os.CLONE_NEWNET)
            finally:
                os.close(there)
        return _open_device(port.address)
    finally:
        os.setns(home, os.CLONE_NEWNET)
        os.close(home)


def _open_device(address: str) -> int:
    """Create the network device of a host, in the present namespace. Return its file descriptor."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _IFF_TUN_NO_PI))
        steps = (
            "link set lo up\n"
            f"link set {DEVICE} mtu {MTU_BYTES} txqueuelen {_QUEUE_PACKETS} addrgenmode none\n"
            f"addr add {ipaddress.IPv4Interface(address)} dev {DEVICE}\n"
            f"link set {DEVICE} up\n"
        )
        subprocess.run(["ip", "-batch", "-"], input=steps.encode(), check=True, timeout=20)
    except BaseException:
        os.close(device)
        raise
    return device


class Switch:
    """Forwards packets between the devices, in one thread; a `Fabric` applies the rules.

    Args:
        control: The control connection.
        setup: Ports and random seed.
        devices: An open device for each port.
    """

    def __init__(self, control: socket.socket, setup: Setup, devices: list[int]) -> None:
        self._now = SystemClock().monotonic
        self._control = control
        self._line = bytearray()
        self._devices = devices
        self._unknown_packets = 0
        self._fabric = Fabric([port.name for port in setup.ports], Random(setup.seed))
        self._addresses = {port.name: [port.address] for port in setup.ports}
        self._links = self._routes()

    def _routes(self) -> dict[int, dict[bytes, Link]]:
        """Return the links that lead away from each device, by destination address."""
        return {
            device: {
                ipaddress.IPv4Interface(address).ip.packed: link
                for (source, target), link in self._fabric.links.items()
                if source == name
                for address in self._addresses[target]
            }
            for name, device in zip(self._addresses, self._devices, strict=True)
        }

    def run(self) -> None:
        """Forward packets until the control connection ends."""
        control = self._control.fileno()
        with select.epoll() as poll:
            for device in (*self._devices, control):
                poll.register(device, select.EPOLLIN)
            while True:
                for ready, _ in poll.poll(self._timeout_s()):
                    if ready == control:
                        if not self._read_control():
                            return
                    else:
                        self._forward(ready)
                self._release()

    def _timeout_s(self) -> float:
        at = self._fabric.next_at()
        return _IDLE_MS if at is None else max(0.0, at - self._now())

    def _forward(self, device: int) -> None:
        """Forward the packets that a host sent. This is the hot path: a packet without a rule costs
        two system calls.
        """
        links, admit, devices = self._links[device], self._fabric.admit, self._devices
        now = self._now()
        read = os.read
        for _ in range(_READS_MAX):
            try:
                packet = read(device, 65_536)
            except BlockingIOError:
                return
            link = links.get(packet[16:20]) if packet[:1] == b"\x45" else None
            if link is None:
                self._unknown_packets += 1
            elif admit(link, packet, now):
                self._write(devices[link.port], packet)

    def _release(self) -> None:
        for link, packet in self._fabric.due(self._now()):
            self._write(self._devices[link.port], packet)

    def _write(self, device: int, packet: bytes) -> None:
        try:
            os.write(device, packet)
        except OSError:  # the device is down or its queue is full: the packet is lost
            self._unknown_packets += 1

    def _read_control(self) -> bool:
        """Execute requests from the control connection; return False when it has ended."""
        data = self._control.recv(65_536)
        self._line += data
        if len(self._line) > LINE_BYTES_MAX:
            return False
        while (end := self._line.find(b"\n")) >= 0:
            answer = self._execute(bytes(self._line[:end]))
            del self._line[: end + 1]
            self._control.sendall(msgspec.json.encode(answer) + b"\n")
        return bool(data)

    def _execute(self, line: bytes) -> Reply:
        """Execute a request of the harness. An invalid one gives a response with an error."""
        try:
            match _decoder.decode(line):
                case SetRules(rules=rules):
                    named = {(source, target): rule for source, target, rule in rules}
                    self._fabric.set_rules(named, self._now())
                    return Reply()
                case SetAddresses(addresses=addresses):
                    self._addresses |= addresses
                    self._links = self._routes()
                    return Reply()
                case GetCounts():
                    return Reply(
                        counts=[(*pair, count) for pair, count in self._fabric.counts().items()],
                        strays=self._unknown_packets,
                    )
        except (msgspec.DecodeError, BadRule) as error:
            return Reply(error=str(error))


_decoder: msgspec.json.Decoder[Request] = msgspec.json.Decoder(Request)


def main() -> None:
    """Read the setup, open the devices, report that the switch is ready, and run it."""
    control = socket.socket(fileno=0)
    with contextlib.suppress(OSError):  # without priority, a busy machine would delay packets
        os.setpriority(os.PRIO_PROCESS, 0, _PRIORITY)
    try:
        setup = msgspec.json.decode(_first_line(control), type=Setup)
        devices = [open_port(port) for port in setup.ports]
        switch = Switch(control, setup, devices)
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        control.sendall(msgspec.json.encode(Reply(error=str(error))) + b"\n")
        sys.exit(1)
    control.sendall(msgspec.json.encode(Reply()) + b"\n")
    with contextlib.suppress(ConnectionError):
        switch.run()


def _first_line(control: socket.socket) -> bytes:
    """Read a line byte by byte, so that no part of the next line is read."""
    line = bytearray()
    while not line.endswith(b"\n"):
        byte = control.recv(1)
        if not byte or len(line) > LINE_BYTES_MAX:
            raise ValueError("the control connection ended before the setup")
        line += byte
    return bytes(line)


def namespace_file(name: str) -> Path:
    """Return the file of a namespace that `ip netns` created."""
    return Path("/run/netns") / name


if __name__ == "__main__":
    main()
