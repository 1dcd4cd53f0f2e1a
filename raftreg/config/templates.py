"""Address templates, such as `{{ GetPrivateIP }}`.

They are the part of go-sockaddr's templates that agent files use: a source of addresses, and a
pipeline of functions. See https://pkg.go.dev/github.com/hashicorp/go-sockaddr/template.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_network
from typing import Any, Final

import msgspec

from raftreg.config import interfaces
from raftreg.config.interfaces import InterfaceAddress
from raftreg.errors import ConfigurationError
from raftreg.wording import counted

Addresses = list[InterfaceAddress]

_TEMPLATE: Final = re.compile(r"\s*\{\{-\s|\s-\}\}\s*|\{\{|\}\}")
_WORD: Final = re.compile(r'"(?:[^"\\]|\\.)*"|`[^`]*`|-?\w+|\S')
#: Networks of the RFCs that select addresses.
_RFCS: Final = {
    "1918": "10.0.0.0/8|172.16.0.0/12|192.168.0.0/16",
    "3927": "169.254.0.0/16",
    "4193": "fc00::/7",
    "6598": "100.64.0.0/10",
}
_FLAGS: Final[Mapping[str, Callable[[InterfaceAddress], bool]]] = {
    "broadcast": lambda each: "broadcast" in each.flags,
    "down": lambda each: "up" not in each.flags,
    "forwardable": lambda each: each.is_forwardable,
    "global unicast": lambda each: each.is_forwardable,
    "link-local unicast": lambda each: each.network.ip.is_link_local,
    "loopback": lambda each: each.network.ip.is_loopback,
    "multicast": lambda each: "multicast" in each.flags,
    "point-to-point": lambda each: "pointopoint" in each.flags,
    "up": lambda each: "up" in each.flags,
}
_VERSIONS: Final = {"ip": (4, 6), "ipv4": (4,), "ipv6": (6,)}
#: Criteria of `include` and `exclude`. Of values with `|` between them, all flags must hold, and
#: one of the others.
_CRITERIA: Final[Mapping[str, Callable[[InterfaceAddress, str], object]]] = {
    "address": lambda each, value: re.search(value, each.address),
    **dict.fromkeys(
        ("flag", "flags"),
        lambda each, value: all(_one_of(_FLAGS, flag)(each) for flag in value.split("|")),
    ),
    "name": lambda each, value: re.search(value, each.name),
    "network": lambda each, value: any(
        each.network.ip in ip_network(network, strict=False) for network in value.split("|")
    ),
    "rfc": lambda each, value: any(_is_of_rfc(each, number) for number in value.split("|")),
    "size": lambda each, value: str(each.network.network.prefixlen) in value.split("|"),
    "type": lambda each, value: any(
        each.network.version in _one_of(_VERSIONS, kind) for kind in value.split("|")
    ),
}
#: Keys of `sort`. By `size`, large networks come first.
_ORDERS: Final[Mapping[str, Callable[[InterfaceAddress], Any]]] = {
    "address": lambda each: (each.network.version, int(each.network.ip)),
    "default": lambda each: not each.is_default,
    "name": lambda each: each.name,
    "private": lambda each: not each.is_private,
    "size": lambda each: (each.network.version, each.network.network.prefixlen),
    "type": lambda each: each.network.version,
}
_ATTRIBUTES: Final[Mapping[str, Callable[[InterfaceAddress], str]]] = {
    "address": lambda each: each.address
}


def expanded(text: str) -> str:
    """Replace the templates in a text by the addresses of this host that they select.

    Raises:
        ConfigurationError: A template is not supported, or the text has no address afterwards.
    """
    parts = _TEMPLATE.split(text)
    if len(parts) == 1:
        return text
    here = interfaces.addresses()
    try:
        if len(parts) % 2 == 0:
            raise ValueError("{{ or }} is missing")  # noqa: TRY301 - one message for all faults
        parts[1::2] = [_evaluated(template, here) for template in parts[1::2]]
    except (ValueError, re.error) as error:
        raise ConfigurationError(f"{text}: {error}; or write the address") from error
    if not "".join(parts).strip():
        seen = ", ".join(f"{each.name} {each.network}" for each in here)
        raise ConfigurationError(f"{text} selects no address (this host has {seen})")
    return "".join(parts)


def _evaluated(template: str, here: Addresses) -> str:
    """Return the text that a template stands for. Raises `ValueError` if it is not supported."""
    stages: list[list[str]] = [[]]
    for word in _WORD.findall(template):
        if word == "|":
            stages.append([])
        else:
            stages[-1].append(msgspec.json.decode(word) if word[0] == '"' else word.strip("`"))
    value: Addresses | str = here
    for number, stage in enumerate(stages):
        name, *arguments = stage or [""]
        count, function = _one_of(_FUNCTIONS if number else _SOURCES, name)
        if isinstance(value, str):
            raise ValueError(f"{name} needs a list of interfaces before it")  # noqa: TRY004 - a fault of the text
        if len(arguments) != count:
            raise ValueError(f"{name} takes {counted(count, 'argument')}")
        value = function(value, *arguments)
    if not isinstance(value, str):
        raise ValueError('end the template with `| attr "address"`')  # noqa: TRY004 - as above
    return value


def _one_of(table: Mapping[str, Any], name: str) -> Any:
    """Look a name up, in any case of its letters. Raises `ValueError` with the known names."""
    for known, value in table.items():
        if known.lower() == name.strip().lower():
            return value
    raise ValueError(f"{name!r} is not supported here: use one of {', '.join(table)}")


def _is_of_rfc(address: InterfaceAddress, number: str) -> object:
    networks = _one_of({**_RFCS, "6890": ""}, number)
    return _CRITERIA["network"](address, networks) if networks else address.is_private


def _include(found: Addresses, criterion: str, value: str) -> Addresses:
    matches = _one_of(_CRITERIA, criterion)
    return [each for each in found if matches(each, value)]


def _exclude(found: Addresses, criterion: str, value: str) -> Addresses:
    excluded = _include(found, criterion, value)
    return [each for each in found if each not in excluded]


def _sort(found: Iterable[InterfaceAddress], keys: str) -> Addresses:
    """Sort by keys with commas between them; `-` before a key reverses its order."""
    result = list(found)
    for key in map(str.strip, reversed(keys.split(","))):
        result.sort(key=_one_of(_ORDERS, key.lstrip("+-")), reverse=key.startswith("-"))
    return result


def _limit(found: Addresses, count: str) -> Addresses:
    return found[: int(count)]


def _join(found: Addresses, attribute: str = "address", separator: str = " ") -> str:
    return separator.join(map(_one_of(_ATTRIBUTES, attribute), found))


def _first(found: Addresses, attribute: str = "address") -> str:
    return _join(found[:1], attribute)


def _usable(found: Addresses, *, private: bool) -> Addresses:
    """Return the private or the public addresses, those of the default route first."""
    up = _include(found, "flags", "forwardable|up")
    return _sort((each for each in up if each.is_private == private), "default,type,size")


def _private(found: Addresses) -> Addresses:
    return _usable(found, private=True)


def _public(found: Addresses) -> Addresses:
    return _usable(found, private=False)


def _named(found: Addresses, pattern: str) -> Addresses:
    """Return the addresses of the interface with this name, else of those that match it."""
    named = [each for each in found if each.name == pattern] or _include(found, "name", pattern)
    return _sort((each for each in named if each.is_forwardable), "type,size")


#: The number of arguments and the function, for the first stage of a pipeline and for later ones.
_SOURCES: Final[Mapping[str, tuple[int, Callable[..., Addresses | str]]]] = {
    "GetPrivateIP": (0, lambda here: _first(_private(here))),
    "GetPrivateIPs": (0, lambda here: _join(_sort(_private(here), "type,size"))),
    "GetPublicIP": (0, lambda here: _first(_public(here))),
    "GetPublicIPs": (0, lambda here: _join(_sort(_public(here), "type,size"))),
    "GetInterfaceIP": (1, lambda here, pattern: _first(_named(here, pattern))),
    "GetInterfaceIPs": (1, lambda here, pattern: _join(_named(here, pattern))),
    "GetAllInterfaces": (0, list),
    "GetDefaultInterfaces": (0, lambda here: [each for each in here if each.is_default]),
    "GetPrivateInterfaces": (0, _private),
    "GetPublicInterfaces": (0, _public),
}
_FUNCTIONS: Final[Mapping[str, tuple[int, Callable[..., Addresses | str]]]] = {
    "include": (2, _include),
    "exclude": (2, _exclude),
    "sort": (1, _sort),
    "limit": (1, _limit),
    "attr": (1, _first),
    "join": (2, _join),
}
