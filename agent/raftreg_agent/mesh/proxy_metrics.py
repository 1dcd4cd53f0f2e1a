"""Metrics of all proxies of this host on one page, so that Prometheus needs one address."""

import asyncio
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from typing import Final

import aiohttp

from raftreg.client.transport.aiohttp_connector import tcp_connector
from raftreg.config import split_host_port
from raftreg.errors import ConfigurationError
from raftreg.http.metrics.exposition import Family, NoExposition, families, label, merged
from raftreg_agent.mesh.roster import KnownProxy

#: Paths of the metrics page of our sidecars and of Envoy.
PAGES: Final = ("/metrics", "/stats/prometheus?usedonly")
#: Time limit for the page of one proxy.
TIMEOUT_S: Final = 1.0
#: Time limit for all proxies together: Prometheus gives up after 10 s unless configured otherwise.
ALL_S: Final = 5.0
PAGE_BYTES_MAX: Final = 8 * 1024 * 1024
#: Number of proxies that are scraped at once.
ASKED_MAX: Final = 32
_UP: Final = "raftreg_mesh_proxy_up"


class NoMetrics(Exception):
    """A proxy has no usable metrics page."""


class ProxyMetrics:
    """Scrapes the admin ports of proxies.

    Args:
        proxies: Returns the proxies of this host.
        address: IP address of this host. Only it and the loopback interface are scraped: an agent
            must not connect to any address that a client names.
    """

    def __init__(self, proxies: Callable[[], Iterable[KnownProxy]], address: str) -> None:
        self._proxies = proxies
        self._address = address

    async def page(self) -> str:
        """Return the metrics of all proxies, each sample with the label `proxy`.

        A proxy that does not answer within `TIMEOUT_S`, or whose turn does not come within `ALL_S`,
        has `raftreg_mesh_proxy_up` 0 and no other samples.
        """
        admins = admin_addresses(self._proxies())
        slots = asyncio.Semaphore(ASKED_MAX)
        until_s = asyncio.get_running_loop().time() + ALL_S
        async with aiohttp.ClientSession(connector=tcp_connector()) as http:
            pages = await asyncio.gather(
                *(self._ask(http, slots, until_s, name, admin) for name, admin in admins.items())
            )
        up = [
            f"{_UP}{{{label('proxy', name)}}} {int(bool(page))}"
            for name, page in zip(admins, pages, strict=True)
        ]
        first = {_UP: Family("gauge", "1 for each proxy whose metrics could be read", up)}
        return await asyncio.to_thread(merged, [first, *pages])

    async def _ask(
        self,
        http: aiohttp.ClientSession,
        slots: asyncio.Semaphore,
        until_s: float,
        name: str,
        admin: str,
    ) -> dict[str, Family]:
        """Return the metric families of one proxy; empty if they can't be read in time."""
        if not self._is_here(admin):
            return {}
        try:
            async with asyncio.timeout_at(until_s), slots, asyncio.timeout(TIMEOUT_S):
                text = await _fetch(http, [f"http://{admin}{page}" for page in PAGES])
                # A large page takes milliseconds to parse, so this runs in a thread.
                return await asyncio.to_thread(families, text, label("proxy", name))
        except aiohttp.ClientError, TimeoutError, NoMetrics, NoExposition, ValueError:
            return {}

    def _is_here(self, admin: str) -> bool:
        """Return whether an admin address is on this host; False if it is invalid."""
        try:
            host, _ = split_host_port(admin, 80)
            return host == self._address or ip_address(host).is_loopback
        except ConfigurationError, ValueError:
            return False


def admin_addresses(proxies: Iterable[KnownProxy]) -> dict[str, str]:
    """Return the proxies' admin addresses by name. Proxies without an admin port are left out.

    The name is the id of the proxy's registration, or else the name of its process or service. A
    process may be known twice, before and after its registration: the latest entry counts.
    While a new process replaces an old one, both have the same registration. Then the second is
    named "NAME@ADDRESS".
    """
    latest = {
        proxy.request.admin: proxy for proxy in sorted(proxies, key=lambda proxy: proxy.heard_s)
    }
    found: dict[str, str] = {}
    for admin, proxy in sorted(latest.items()):
        name = proxy.request.proxy_id or proxy.request.instance or proxy.request.service
        if admin:
            found[f"{name}@{admin}" if name in found else name] = admin
    return found


async def _fetch(http: aiohttp.ClientSession, urls: list[str]) -> str:
    """Return the first of these pages that exists.

    Raises:
        NoMetrics: The proxy answers with an error, or the page is too large.
    """
    url, *others = urls
    async with http.get(url, allow_redirects=False) as response:
        if response.status == 404 and others:
            return await _fetch(http, others)
        if response.status != 200:
            raise NoMetrics(f"status {response.status}")
        body = bytearray()
        async for chunk in response.content.iter_any():
            body += chunk
            if len(body) > PAGE_BYTES_MAX:
                raise NoMetrics(f"more than {PAGE_BYTES_MAX} bytes")
        return body.decode()
