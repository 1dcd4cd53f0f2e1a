"""Backoff between attempts, and the order in which servers are tried. Pure.

The backoff is exponential with jitter (M. Brooker, "Exponential Backoff And Jitter", AWS
Architecture Blog, 2015), so that clients that lost the same leader do not all return at once.
Libraries such as stamina retry one call; this client waits only between rounds over all servers.
"""

from collections.abc import Sequence
from random import Random
from urllib.parse import urlsplit

import msgspec

from raftreg.config.addresses import bracketed
from raftreg.config.url_secrets import shown_url
from raftreg.errors import ConfigurationError

DEFAULT_PORT = 8500
DEFAULT_HTTPS_PORT = 8501
UNIX_SCHEME = "unix://"
ADDRESSES_MAX = 64
_SECOND = "#2"


class Backoff(msgspec.Struct, frozen=True, kw_only=True):
    """Wait times between rounds over all servers.

    Attributes:
        first_s: Upper bound of the first wait, in seconds.
        max_s: Upper bound of any wait, in seconds.
        factor: Growth of the bound from one wait to the next.
    """

    first_s: float = 0.05
    max_s: float = 1.0
    factor: float = 2.0

    def delay_s(self, round_number: int, rng: Random) -> float:
        """Return the wait after a failed round.

        Args:
            round_number: 0 for the first failed round.
            rng: Source of the jitter.
        """
        # The bound on the exponent avoids an overflow: a watch may fail for days.
        bound = min(self.max_s, self.first_s * self.factor ** min(round_number, 30))
        return rng.uniform(bound / 10, bound)


def base_url(address: str, *, tls: bool = False, https_port: int = DEFAULT_HTTPS_PORT) -> str:
    """Convert "host", "host:port", "::1", "[::1]:port", "http(s)://…" or "unix://PATH" to a URL.

    Args:
        address: The address.
        tls: An address without a scheme means https.
        https_port: Port of https if the address has none.

    Raises:
        ConfigurationError: The address has none of these forms.
    """
    text = address.strip()
    if (path := socket_path(text)) is not None:
        if not path or "\0" in path:
            raise ConfigurationError(f"address {address!r}: write unix:///PATH/OF/SOCKET")
        return text
    address = text = shown_url(text)  # credentials are refused below, by errors that quote it
    if "://" not in text:
        text = f"{'https' if tls else 'http'}://{_bracketed(text)}"
    try:
        parts = urlsplit(text)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ConfigurationError(f"address {address!r}: {error}") from error
    if parts.scheme not in ("http", "https") or not host or any(c.isspace() for c in text):
        raise ConfigurationError(f"address {address!r} is not host:port or http(s)://host:port")
    if parts.path.strip("/") or parts.query or parts.fragment or parts.username:
        raise ConfigurationError(f"address {address!r} holds more than scheme, host and port")
    shown = bracketed(host)
    if port is None:
        port = https_port if parts.scheme == "https" else DEFAULT_PORT
    return f"{parts.scheme}://{shown}:{port}"


def second_url(url: str) -> str:
    """Return a URL with the same address, which clients treat as another server.

    Behind a load balancer, a `Tunnel` can carry the connections of the two to different servers.
    """
    return first_url(url) + _SECOND


def first_url(url: str) -> str:
    """Return a URL without the mark of `second_url`."""
    return url.removesuffix(_SECOND)


def _bracketed(address: str) -> str:
    """Put brackets around an IPv6 address that has none, and so no port."""
    return f"[{address}]" if address.count(":") > 1 and "[" not in address else address


def socket_path(url: str) -> str | None:
    """Return the path of a `unix://` URL; None for any other URL."""
    return url.removeprefix(UNIX_SCHEME) if url.startswith(UNIX_SCHEME) else None


class AddressPool:
    """Orders the servers of a client: the last good one first, those that failed recently last.

    Servers that did not respond in time come after those that refused a request. A refusal costs
    no time, and a server without a leader still answers stale reads, while a server behind a
    network partition would use up the caller's deadline. `Retries` calls `order` before each
    round.

    Args:
        addresses: Addresses of servers or agents, see `base_url`.
        rng: Shuffles the addresses, to spread clients over servers.
        tls, https_port: See `base_url`.
        cooldown_s: Seconds for which a server that failed is tried only after the others.
        may_be_empty: Accept an empty list; `add` brings the first address.

    Raises:
        ConfigurationError: No address, more than 64, or a malformed one.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        rng: Random,
        *,
        tls: bool = False,
        https_port: int = DEFAULT_HTTPS_PORT,
        cooldown_s: float = 5.0,
        may_be_empty: bool = False,
    ) -> None:
        if isinstance(addresses, str):
            raise ConfigurationError("addresses is a list of texts, not one text")
        self._tls = tls
        self._https_port = https_port
        urls = list(dict.fromkeys(map(self._url, addresses)))
        if not (urls or may_be_empty) or len(urls) > ADDRESSES_MAX:
            raise ConfigurationError(f"a client takes 1 to {ADDRESSES_MAX} server addresses")
        rng.shuffle(urls)
        self._urls = urls
        self._cooldown_s = cooldown_s
        self._failed_at: dict[str, float] = {}
        self._silent: set[str] = set()
        self._good: str | None = None

    def _url(self, address: str) -> str:
        url = base_url(first_url(address), tls=self._tls, https_port=self._https_port)
        return second_url(url) if address.endswith(_SECOND) else url

    def __len__(self) -> int:
        return len(self._urls)

    def __contains__(self, url: str) -> bool:
        return url in self._urls

    @property
    def last_good(self) -> str | None:
        """URL of the server that answered last; None if there is none or it failed since."""
        return self._good

    def add(self, address: str) -> None:
        """Add a server. Does nothing when it is known already.

        Raises:
            ConfigurationError: The address is malformed, or there are 64 already.
        """
        url = self._url(address)
        if url in self._urls:
            return
        if len(self._urls) >= ADDRESSES_MAX:
            raise ConfigurationError(f"a client takes 1 to {ADDRESSES_MAX} server addresses")
        self._urls.append(url)

    def use(self, addresses: Sequence[str]) -> None:
        """Replace the servers. Among those that are equally good, this order holds.

        Raises:
            ConfigurationError: An address is malformed, or there are more than 64.
        """
        urls = list(dict.fromkeys(map(self._url, addresses)))
        if len(urls) > ADDRESSES_MAX:
            raise ConfigurationError(f"a client takes 1 to {ADDRESSES_MAX} server addresses")
        self._urls = urls
        self._failed_at = {url: at for url, at in self._failed_at.items() if url in urls}
        self._silent.intersection_update(urls)

    def order(self, now: float) -> list[str]:
        """Return all URLs in the order to try them.

        Args:
            now: Monotonic time in seconds.
        """
        return sorted(self._urls, key=lambda url: self._rank(url, now))

    def _rank(self, url: str, now: float) -> tuple[int, float]:
        """Return the sort key of a server: last good, others, recently failed, recently silent."""
        if url == self._good:
            return (0, 0.0)
        failed_at = self._failed_at.get(url)
        if failed_at is None or now - failed_at >= self._cooldown_s:
            return (1, 0.0)
        return (3 if url in self._silent else 2, failed_at)

    def succeeded(self, url: str) -> None:
        """Record that this server answered: it is tried first from now on."""
        self._good = url
        self._failed_at.pop(url, None)
        self._silent.discard(url)

    def failed(self, url: str, now: float, *, silent: bool = False) -> None:
        """Record that a request to this server failed: it is tried after the others for a while.

        Args:
            url: The server.
            now: Monotonic time in seconds.
            silent: It did not respond in time.
        """
        self._failed_at[url] = now
        (self._silent.add if silent else self._silent.discard)(url)
        if self._good == url:
            self._good = None
