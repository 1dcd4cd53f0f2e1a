"""The network interfaces and routes of this host."""

import socket
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Interface, IPv6Address, IPv6Interface, ip_address, ip_interface
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftreg.config.addresses import is_address, is_loopback, is_wildcard, reachable

#: Time limit for resolving all names of servers. The agent may be the resolver of its own host.
RESOLVE_S_MAX: Final = 2.0
#: Bridges of containers and virtual machines. Many hosts have the same addresses on them.
_BRIDGES: Final = ("docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr", "nomad")
_DISCARD_PORT: Final = 9


class InterfaceAddress(NamedTuple):
    """An IP address of a network interface.

    Attributes:
        name: Name of the interface.
        network: The address with its prefix length.
        flags: Flags of the interface, such as "up".
        is_default: The default route uses the interface.
    """

    name: str
    network: IPv4Interface | IPv6Interface
    flags: frozenset[str] = frozenset({"up"})
    is_default: bool = False

    @property
    def address(self) -> str:
        """The address without its prefix length."""
        return str(self.network.ip)

    @property
    def is_forwardable(self) -> bool:
        """Whether a router may forward packets to the address."""
        return not (self.network.ip.is_loopback or self.network.ip.is_link_local)

    @property
    def is_private(self) -> bool:
        """Whether the address is not routed in the Internet (RFC 6890)."""
        return not self.network.ip.is_global


def addresses() -> list[InterfaceAddress]:
    """List the IP addresses of this host."""
    import psutil  # noqa: PLC0415  # heavy; most settings name their addresses

    default, flags = _default_interface(), {}
    with suppress(OSError):  # a sandbox may hide the flags; all interfaces count as up then
        flags = {name: frozenset(s.flags.split(",")) for name, s in psutil.net_if_stats().items()}
    return [
        InterfaceAddress(name, _network(entry), flags.get(name, frozenset({"up"})), name == default)
        for name, entries in psutil.net_if_addrs().items()
        for entry in entries
        if entry.family in (socket.AF_INET, socket.AF_INET6)
    ]


def _network(entry: Any) -> IPv4Interface | IPv6Interface:
    """Convert an address of psutil, whose mask is an address, too."""
    address = entry.address.partition("%")[0]
    length = f"/{int(ip_address(entry.netmask)).bit_count()}" if entry.netmask else ""
    return ip_interface(address + length)


def _default_interface() -> str:
    """Return the interface of the default route, of IPv4 before IPv6; "" if it is not known."""
    # See proc_net(5). A default route has the prefix length 0; the lowest metric wins.
    four = [(int(row[6]), row[0]) for row in _table("route") if row[7] == "00000000"]
    six = [(int(row[5], 16), row[9]) for row in _table("ipv6_route") if row[1] == "00"]
    return next((name for _, name in (*sorted(four), *sorted(six)) if name not in {"lo", "*"}), "")


def _table(name: str) -> list[list[str]]:
    """Read a routing table of Linux; it is empty on other systems."""
    try:
        lines = (
            Path("/proc/self/net", name).read_text(encoding="utf-8", errors="replace").splitlines()
        )
    except OSError:
        return []
    return [row for row in map(str.split, lines) if len(row) >= 10]


def is_local_only(host: str) -> bool:
    """Return whether other hosts can't reach this host at one of its addresses.

    That holds for loopback, link-local addresses, and bridges of containers.
    """
    return is_loopback(host) or any(
        each.address == host and _is_local_only(each) for each in addresses()
    )


def _is_local_only(address: InterfaceAddress) -> bool:
    is_bridge = address.name.startswith(_BRIDGES) and not address.is_default
    return is_bridge or not address.is_forwardable


def own_address(versions: Sequence[int], named: Sequence[str] = ()) -> str:
    """Return the address of this host for other hosts; "" if there is none, or no best one.

    Private addresses come before public ones, then those of the host name, then the interface of
    the default route.

    Args:
        versions: Versions of IP that may be used, the preferred one first.
        named: Addresses of the host name.
    """
    usable = [each for each in addresses() if "up" in each.flags and not _is_local_only(each)]
    for version in versions:
        found = [each for each in usable if each.network.version == version]
        found = [each for each in found if each.is_private] or found
        found = [each for each in found if each.address in named] or found
        default = [each for each in found if each.is_default]
        if default or len(found) == 1:
            return (default or found)[0].address
        if found:
            break
    return ""


def resolved(hosts: Sequence[str]) -> list[str]:
    """Return the IP addresses of hosts; a name that does not resolve in time is returned itself."""
    from raftreg.runtime.resolver import look_up_all  # noqa: PLC0415  # imports asyncio

    found = {host: [host] for host in hosts}
    names = [host for host in found if not is_address(host)]
    for name, rows in look_up_all(names, RESOLVE_S_MAX).items():
        found[name] = sorted((str(row[4][0]) for row in rows), key=lambda ip: (":" in ip, ip))
    return [address for host in hosts for address in found[host]]


def source_for(address: str) -> str:
    """Return this host's address on the route to an IP address; "" if there is no route."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((address, _DISCARD_PORT))  # chooses a route, and sends nothing
            return str(probe.getsockname()[0])
    except OSError:
        return ""


def leads_to(address: str, listener: str) -> bool:
    """Return whether a connection to an IP address arrives at a listener of this host."""
    ip = ip_address(address)
    address = reachable(str((isinstance(ip, IPv6Address) and ip.ipv4_mapped) or ip))
    if not is_wildcard(listener) or (":" in address) != (":" in listener):
        return address == listener
    try:  # quick, but some hosts let sockets bind to any address
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return is_loopback(address) or any(it.address == address for it in addresses())
