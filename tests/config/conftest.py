"""A made-up host, so that no test of the settings depends on this machine's network."""

import socket
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_interface
from typing import Any

import pytest

from raftreg.config import interfaces
from raftreg.config.interfaces import InterfaceAddress


def interface(name: str, network: str) -> InterfaceAddress:
    """Return an address of an interface. eth0 has the default route, and down0 is down."""
    flags = frozenset() if name == "down0" else frozenset({"up"})
    return InterfaceAddress(name, ip_interface(network), flags, name == "eth0")


@dataclass
class Host:
    """Interfaces of the host, and the names that it resolves."""

    addresses: list[InterfaceAddress] = field(default_factory=list)
    names: dict[str, list[str]] = field(default_factory=dict)

    def has(self, text: str) -> None:
        """Give the host loopback and these addresses, each as NAME=ADDRESS/LENGTH."""
        words = f"lo=127.0.0.1/8 lo=::1/128 {text}".split()
        self.addresses = [interface(*word.split("=")) for word in words]

    def source_for(self, address: str) -> str:
        """Return the own address in the network of `address`, else that of the default route."""
        ip = ip_address(address)
        near = [each for each in self.addresses if ip in each.network.network]
        far = [e for e in self.addresses if e.is_default and e.network.version == ip.version]
        return next((each.address for each in near + far), "")

    def getaddrinfo(self, name: str, *_: Any, **__: Any) -> list[Any]:
        """See socket."""
        if name not in self.names:
            raise socket.gaierror(socket.EAI_AGAIN, "no resolver")
        return [(0, 0, 0, "", (address, 0)) for address in self.names[name]]


@pytest.fixture(autouse=True)
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    """Return the host; it has Docker and two networks."""
    made = Host()
    made.has("docker0=172.17.0.1/16 eth0=10.77.0.5/24 eth0=fd00::5/64 eth1=192.168.1.5/24")
    monkeypatch.setattr(interfaces, "addresses", lambda: made.addresses)
    monkeypatch.setattr(interfaces, "source_for", made.source_for)
    monkeypatch.setattr(socket, "getaddrinfo", made.getaddrinfo)
    return made
