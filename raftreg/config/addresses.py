"""Functions for host names, IP addresses and ports."""

import ipaddress
import os
import re
from contextlib import suppress

from raftreg.config.url_secrets import shown_url
from raftreg.errors import ConfigurationError

HTTP_PORT_DEFAULT = 8500
HTTPS_PORT_DEFAULT = 8501  #: by custom; there is no HTTPS listener by default
RAFT_PORT_DEFAULT = 8300
DNS_PORT_DEFAULT = 8600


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


def is_loopback_ip(host: str) -> bool:
    """Return whether a host is an IP address of the loopback interface. Names are not."""
    return is_address(host) and is_loopback(host)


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


def bracketed(host: str) -> str:
    """Return a host as it stands in a URL: with brackets if it is an IPv6 address."""
    return f"[{host}]" if ":" in host else host


def join_host_port(host: str, port: int | str) -> str:
    """Return "host:port", with brackets around an IPv6 address."""
    return f"{bracketed(host)}:{port}"


def split_host_port(text: str, default_port: int) -> tuple[str, int]:
    """Parse "host", "host:port", "[v6]:port" or an IPv6 address without brackets.

    Args:
        text: The address.
        default_port: Port to return if the text has none.

    Raises:
        ConfigurationError: The host is missing, or the port is invalid.
    """
    in_brackets = re.fullmatch(r"\[([^\]]+)\](?::(\d+))?", text)
    plain = re.fullmatch(r"([^:\s/]+)(?::(\d+))?", text)
    match = in_brackets or plain
    if match is None:
        if is_address(text):
            return text, default_port
        raise ConfigurationError(f"{shown_url(text)!r} is no address: write HOST or HOST:PORT")
    port = int(match[2]) if match[2] else default_port
    if not 0 < port <= 65_535:
        raise ConfigurationError(f"{shown_url(text)!r}: a port is between 1 and 65535")
    return match[1], port


def host_advice(text: str) -> str:
    """Return what to write for a host that stands in a URL, in brackets, with a port or a prefix.

    The result is "" for any other text. It repeats no credentials.
    """
    with suppress(ConfigurationError):
        host, _ = split_host_port(re.sub(r"^(\w+://)?(.*@)?|[/?#].*", "", text), 1)
        if host != text:
            return f"write only {host}, without scheme, brackets, port, path or prefix length"
    return ""


def why_not_bound(error: OSError) -> str:
    """Return the reason why an address can't be used by a listener.

    It is shorter than asyncio's text, which repeats the address.
    """
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno).lower()
    return error.strerror or str(error)
