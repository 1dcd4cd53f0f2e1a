"""Reads `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` by the rules of Go, and so of Consul. Pure.

Python's own rules know no ranges of addresses, and send requests for loopback to the proxy.
"""

import re
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final
from urllib.parse import unquote_to_bytes

from yarl import URL

#: The credentials end at the last `@`, so no part of a password can be taken for the host.
_PROXY: Final = re.compile(r"(?:(\w+)://)?(?:(.*)@)?(.*)", re.S)
_WITH_PORT: Final = re.compile(r"(\[.*\]|[^:]*):([0-9]+)")


@dataclass(frozen=True)
class Proxy:
    """A proxy of the environment.

    Attributes:
        variable: The variable that names it.
        url: Its URL without credentials, which errors may show; None if the value is invalid.
        headers: Its credentials.
    """

    variable: str
    url: URL | None = None
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)


class Proxies:
    """The proxy settings of an environment. A name in capitals takes precedence."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        def value(name: str) -> str:
            return (environment.get(name) or environment.get(name.lower(), "")).strip()

        names = {"http": "HTTP_PROXY", "https": "HTTPS_PROXY"}
        self._proxies = {
            key: _proxy(name, value(name)) for key, name in names.items() if value(name)
        }
        self._direct = value("NO_PROXY").lower().replace(",", " ").split()

    def of(self, url: URL) -> Proxy | None:
        """Return the proxy for a URL; None if the request goes directly."""
        direct = ("127.0.0.0/8", "::1", *self._direct)
        if url.host == "localhost" or any(_matches(entry, url) for entry in direct):
            return None
        return self._proxies.get(url.scheme)


def _proxy(variable: str, text: str) -> Proxy:
    scheme, credentials, address = _PROXY.findall(text)[0]
    with suppress(ValueError):
        url = URL(f"{scheme or 'http'}://{address}").origin()
        if url.scheme in ("http", "https") and url.host:
            pair = unquote_to_bytes(credentials if ":" in credentials else f"{credentials}:")
            headers = {"Proxy-Authorization": f"Basic {b64encode(pair).decode()}"}
            return Proxy(variable, url, headers if credentials else {})
    return Proxy(variable)


def _matches(entry: str, url: URL) -> bool:
    """Return whether an entry of `NO_PROXY` covers a URL. Names are not resolved."""
    if entry == "*":
        return True
    if found := _WITH_PORT.fullmatch(entry):
        return found[2] == str(url.port) and _matches(found[1], url)
    with suppress(ValueError):
        return _address(url) in ip_network(entry.strip("[]"), strict=False)
    domain = entry.removeprefix("*")
    below = f".{domain.removeprefix('.')}"
    return any(host == domain or host.endswith(below) for host in (url.host, url.raw_host) if host)


def _address(url: URL) -> IPv4Address | IPv6Address:
    """Return the IP address of a URL. Raises `ValueError` if its host is a name."""
    address = ip_address(url.host or "")
    return getattr(address, "ipv4_mapped", None) or address
