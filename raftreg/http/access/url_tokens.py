"""Counts requests with `?token=`: URLs end up in logs, also in those of proxies and browsers."""

from collections import Counter
from typing import Final

import structlog

#: Further clients are counted together.
CLIENTS_MAX: Final = 100
OTHERS: Final = "others"

_log = structlog.get_logger(__name__)


class UrlTokens:
    """Numbers of requests with a token in the URL, by address of the client.

    Attributes:
        counts: The numbers.
    """

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()

    def count(self, client: str) -> None:
        """Count a request. The first one of each client logs a warning."""
        if client not in self.counts:
            if len(self.counts) >= CLIENTS_MAX:
                self.counts[OTHERS] += 1
                return
            _log.warning(
                "token_in_url",
                client=client,
                remedy="URLs are often logged: send the token in the X-Consul-Token header",
            )
        self.counts[client] += 1
