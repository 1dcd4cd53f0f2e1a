"""Functions for host names, IP addresses and ports."""

from __future__ import annotations

import ipaddress
import os
import re
import socket

import psutil

from raftreg.errors import ConfigurationError

_TEMPLATE = re.compile(r"\{\{\s*(.*?)\s*\}\}")


def is_address(host: str) -> bool:
    """Return whether a host is an IP address, not a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_wildcard(host: str) -> bool:
    """Return whether an address means all interfaces."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def is_loopback(host: str) -> bool:
    """Return whether an address belongs to the loopback interface."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return f".{host.lower().removesuffix('.')}".endswith(".localhost")  # RFC 6761, 6.3


def reachable(host: str) -> str:
    """Return the address for connections from this host to a listener on `host`."""
    if not is_wildcard(host):
        return host
    return "::1" if ":" in host else "127.0.0.1"


def covers(listener: str, host: str) -> bool:
    """Return whether a listener on the first address accepts connections to the second one.

    `::` means all addresses. `0.0.0.0` means those of IPv4 and `::1`, but no IPv6 address that
    other hosts reach: a host may have a firewall for IPv4 only.
    """
    return listener in (host, "::") or (
        listener == "0.0.0.0" and (":" not in host or host == "::1")
    )


def join_host_port(host: str, port: int) -> str:
    """Return "host:port", with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_host_port(text: str, default_port: int) -> tuple[str, int]:
    """Parse "host", "host:port", "[v6]:port" or an IPv6 address without brackets.

    Args:
        text: The address.
        default_port: Port to return if the text has none.

    Raises:
        ConfigurationError: The host is missing, or the port is invalid.
    """
    bracketed = re.fullmatch(r"\[([^\]]+)\](?::(\d+))?", text)
    plain = re.fullmatch(r"([^:\s/]+)(?::(\d+))?", text)
    match = bracketed or plain
    if match is None:
        if is_address(text):
            return text, default_port
        raise ConfigurationError(f"{text!r} is no address: write HOST or HOST:PORT")
    port = int(match[2]) if match[2] else default_port
    if not 0 < port <= 65_535:
        raise ConfigurationError(f"{text!r}: a port is between 1 and 65535")
    return match[1], port


def expanded(text: str) -> str:
    """Replace the templates `{{ GetPrivateIP }}` and `{{ GetInterfaceIP "eth0" }}` in a text.

    Raises:
        ConfigurationError: There is not exactly one such address, or the template is unknown.
    """
    return _TEMPLATE.sub(_evaluated, text)


def _evaluated(template: re.Match[str]) -> str:
    """Return the address that a template stands for. Raises errors as `expanded`."""
    known = re.fullmatch(r'GetPrivateIP|GetInterfaceIP\s+"([^"]+)"', template[1])
    if known is None:
        raise ConfigurationError(f"{template[0]} is not supported: write the address")
    found = [
        address
        for address in _addresses(socket.AF_INET, known[1])
        if known[1] or ipaddress.ip_address(address).is_private
    ]
    if len(found) != 1:
        seen = ", ".join(found) or "none"
        raise ConfigurationError(f"{template[0]}: write the address (found here: {seen})")
    return found[0]


def _addresses(family: int, interface: str | None = None) -> list[str]:
    """List the addresses of this host except loopback, of all interfaces or of one."""
    return sorted(
        entry.address
        for name, entries in psutil.net_if_addrs().items()
        for entry in entries
        if entry.family == family
        and interface in (None, name)
        and not is_loopback(entry.address)
        and "%" not in entry.address
    )


def only_address(bind: str) -> str:
    """Return the only address of this host that other hosts can use.

    Args:
        bind: Listen address. It selects between IPv4 and IPv6.

    Raises:
        ConfigurationError: There is none, or several: guessing could choose the wrong one.
    """
    found = _addresses(socket.AF_INET6 if ":" in bind else socket.AF_INET)
    if len(found) != 1:
        seen = ", ".join(found) or "none"
        raise ConfigurationError(
            f"bind is {bind}: set the address for other hosts with --advertise ADDR "
            f"(found here: {seen})"
        )
    return found[0]


def why_not_bound(error: OSError) -> str:
    """Return the reason why an address can't be used by a listener.

    It is shorter than asyncio's text, which repeats the address.
    """
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno).lower()
    return error.strerror or str(error)
