"""Upstreams as users write them, `NAME:PORT` or `NAME:ADDRESS:PORT`, and their hosts file."""

import contextlib
import ipaddress
import re
from collections.abc import Iterable
from typing import Final

import msgspec

from raftreg.errors import ConfigurationError

#: A name may have colons. So the address is only that part which looks like one, right or wrong.
_UPSTREAM: Final = re.compile(
    r"(?P<name>.+?)(:(?P<address>\d+(\.\d+){1,4}|\[[\w:]*\]|localhost))?:0*(?P<port>\d{1,5})",
    re.ASCII | re.DOTALL,
)
_HOST_NAME: Final = re.compile(r"[\w-]+(\.[\w-]+)*", re.ASCII)
_PORT_MAX: Final = 65_535


class LocalUpstream(msgspec.Struct, frozen=True):
    """An upstream, and the local port through which it is called.

    Attributes:
        address: Loopback address of the port; "" for the sidecar's default.
    """

    name: str
    port: int
    address: str = ""

    def __str__(self) -> str:
        return ":".join(filter(None, (self.name, self.address, str(self.port))))


def parse_upstream(text: str) -> LocalUpstream:
    """Parse `NAME:PORT` or `NAME:ADDRESS:PORT`.

    Raises:
        ConfigurationError: The text has neither form, its address is not on the loopback
            interface, or a hosts file can't have the name.
    """
    found = _UPSTREAM.fullmatch(text)
    if found is None or not 0 < int(found["port"]) <= _PORT_MAX:
        problem = "write NAME:PORT, as in api:9191, or NAME:ADDRESS:PORT, as in api:127.1.0.1:80"
    elif found["address"] and not _is_loopback(found["address"]):
        problem = (
            "write a loopback address of IPv4, such as 127.1.0.1: whoever reaches it calls as "
            "the service"
        )
    elif found["address"] and not _HOST_NAME.fullmatch(found["name"]):
        problem = "a host name has only letters, digits, '-', '_' and '.'"
    else:
        return LocalUpstream(found["name"], int(found["port"]), found["address"] or "")
    raise ConfigurationError(f"upstream {text!r}: {problem}")


def parse_upstreams(texts: Iterable[str], default_address: str) -> tuple[LocalUpstream, ...]:
    """Parse the upstreams of a sidecar, and leave out repetitions.

    Raises:
        ConfigurationError: An upstream is invalid, two have the same address and port, or one
            has two addresses.
    """
    found: dict[tuple[str, int], LocalUpstream] = {}
    addresses: dict[str, str] = {}
    for each in map(parse_upstream, texts):
        first = found.setdefault((each.address or default_address, each.port), each)
        if first.name != each.name:
            raise ConfigurationError(
                f"upstreams {first.name!r} and {each.name!r} have the same port {each.port}: give "
                "each its own port, or its own address by NAME:ADDRESS:PORT"
            )
        if each.address and addresses.setdefault(each.name, each.address) != each.address:
            raise ConfigurationError(
                f"upstream {each.name!r} has two addresses: use one for all its ports"
            )
    return tuple(found.values())


def hosts_lines(upstreams: Iterable[LocalUpstream]) -> list[str]:
    """Return the lines of a hosts file for the upstreams that have an address."""
    addresses = {each.name: each.address for each in upstreams if each.address}
    return [f"{address}  {name} {name}.service.consul" for name, address in addresses.items()]


def _is_loopback(address: str) -> bool:
    with contextlib.suppress(ValueError):
        return ipaddress.IPv4Address(address).is_loopback
    return False
