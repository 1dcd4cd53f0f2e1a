"""The addresses in the settings of a process: their forms, and one list for each protocol."""

import re
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Final

from raftreg.config.addresses import host_advice, is_address, is_wildcard
from raftreg.config.templates import expanded
from raftreg.config.url_secrets import shown_url
from raftreg.errors import ConfigurationError

_UNIX: Final = "unix://"
_PROTOCOLS: Final = ("http", "https", "dns")
_SINGLE: Final = ("bind", "advertise", "advertise_wan")
#: Settings that may have templates.
ADDRESS_SETTINGS: Final = frozenset(
    {*_SINGLE, "client", "join", "recursors", *(f"{each}_listen" for each in _PROTOCOLS)}
)


def address_value(name: str, value: object) -> object:
    """Expand and split the value of one of `ADDRESS_SETTINGS`: a text, or a list of texts.

    Returns:
        A text or a list, as the type of the setting is. A value of another type is unchanged.

    Raises:
        ConfigurationError: A template or an address can't be used.
    """
    texts = value if isinstance(value, list | tuple) else [value]
    if not all(isinstance(text, str) for text in texts):
        return value
    words = [word for text in texts for word in re.findall(r"[^,\s]+", expanded(str(text)))]
    if name in {"join", "recursors"}:
        # IPv6 gets brackets, so that a port can be added.
        return [f"[{word}]" if ":" in word and is_address(word) else word for word in words]
    hosts = list(dict.fromkeys(_host(name, word) for word in words))
    if name in _SINGLE and len(hosts) > 1:
        raise ConfigurationError(f"{name} takes one address, not {' '.join(hosts)}")
    if name == "advertise_wan" and any(map(is_wildcard, hosts)):
        raise ConfigurationError(f"other datacenters can't connect to {hosts[0]}")
    return hosts if name.endswith("_listen") else " ".join(hosts)


def _host(name: str, text: str) -> str:
    """Return the usual spelling of an address. Raises `ConfigurationError` if it has a port."""
    if text.startswith(_UNIX) and name not in _SINGLE:
        return text
    with suppress(ValueError):
        return str(ip_address(text.removeprefix("[").removesuffix("]")))
    if (advice := host_advice(text)) or ":" in text:
        reason = f"{name} takes an address without a port, not {shown_url(text)}"
        raise ConfigurationError(f"{reason}: {advice}" if advice else reason)
    return text


def with_listeners(values: dict[str, Any], warn: Callable[[str], None]) -> dict[str, Any]:
    """Distribute the addresses of `client` to the protocols, and take out the Unix sockets.

    A protocol with nothing but a Unix socket gets no port.

    Args:
        values: Settings by name, converted by `address_value`.
        warn: Called with a sentence for each Unix socket that is not served.
    """
    clients = values.get("client", "").split()
    found = {name: value for name, value in values.items() if name != "client"}
    if first := next((each for each in clients if not each.startswith(_UNIX)), ""):
        found["client"] = first
    for protocol in _PROTOCOLS:
        listed = values.get(f"{protocol}_listen") or ([] if clients == [first] else clients)
        paths = [each.removeprefix(_UNIX) for each in listed if each.startswith(_UNIX)]
        hosts = tuple(each for each in listed if not each.startswith(_UNIX))
        found[f"{protocol}_listen"] = hosts
        if paths and not hosts:
            found[f"{protocol}_port"] = -1
        if paths and protocol == "http":
            found["http.unix_socket"] = found.get("http.unix_socket") or paths[0]
        for path in set(paths) - {found.get("http.unix_socket")}:
            warn(f"{protocol} is not served on {path}: there is one Unix socket, for HTTP")
    return found
