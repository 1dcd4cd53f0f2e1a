"""Reasons why an Envoy refuses resources.

Over HTTP, Envoy does not report the reason. For listeners, whose ports may be in use, its admin
port shows it. https://www.envoyproxy.io/docs/envoy/latest/operations/admin
"""

from typing import Final

import aiohttp
import msgspec

from raftreg.client.transport.aiohttp_connector import tcp_connector
from raftreg.config import split_host_port
from raftreg.config.addresses import is_loopback_ip
from raftreg.decoding import JsonDecoder
from raftreg.errors import ConfigurationError

_PATH: Final = "/config_dump?resource=dynamic_listeners&mask=name,error_state.details"
_HINT: Final = "it logs the reason with --component-log-level config:warning"
_TIMEOUT_S: Final = 1.0
_BYTES_MAX: Final = 1 << 20


class _State(msgspec.Struct, frozen=True):
    details: str = ""


class _Listener(msgspec.Struct, frozen=True):
    name: str = ""
    error_state: _State = _State()


class _Dump(msgspec.Struct, frozen=True):
    configs: tuple[_Listener, ...] = ()


_read: Final[JsonDecoder[_Dump]] = JsonDecoder(_Dump)


async def refusal_reason(refused: list[str], admin: str) -> str:
    """Return a text that names the refused resources, and the reason if it is known.

    Args:
        refused: Kinds and names of the resources.
        admin: Admin port of the Envoy, "host:port"; only used if it is on the loopback interface.
    """
    refusal = f"Envoy does not accept: {', '.join(refused)}"
    details = await _details(admin) if is_local(admin) else []
    return f"{refusal}; {'; '.join(details) or _HINT}"


def is_local(address: str) -> bool:
    """Return whether "host:port" is on the loopback interface."""
    try:
        return is_loopback_ip(split_host_port(address, 80)[0])
    except ConfigurationError:
        return False


async def _details(admin: str) -> list[str]:
    """Return the errors of its listeners; none if the admin port does not answer."""
    try:
        async with (
            aiohttp.ClientSession(
                connector=tcp_connector(), timeout=aiohttp.ClientTimeout(_TIMEOUT_S)
            ) as http,
            http.get(f"http://{admin}{_PATH}", allow_redirects=False) as response,
        ):
            found = _read.decode(await response.content.read(_BYTES_MAX))
    except aiohttp.ClientError, TimeoutError, msgspec.DecodeError:
        return []
    return [
        f"{each.name}: {each.error_state.details}"
        for each in found.configs
        if each.name and each.error_state.details
    ]
