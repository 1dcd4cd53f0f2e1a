"""Interface between workloads and the cluster: one request gives one response or one known failure.

`Client` has two implementations: HTTP to real processes (`jepsen_like.http`), and the simulator. A
workload runs unchanged on both, because it takes time and delays from asyncio (`asyncio.sleep`,
`loop.time()`) and randomness from its context.
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Final, Protocol

import msgspec

from jepsen_like.history import Type

#: Header with the token of a request.
TOKEN_HEADER: Final = "X-Consul-Token"


class Response(msgspec.Struct, frozen=True):
    """An HTTP response.

    Attributes:
        status: HTTP status.
        headers: Names in lower case.
        body: The whole body.
    """

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def index(self) -> int | None:
        """Value of `X-Consul-Index`; None when it is missing."""
        text = self.headers.get("x-consul-index", "")
        return int(text) if text.isdecimal() else None


class NotSent(Exception):
    """The request was not sent (refused or unreachable). It definitely had no effect."""


class NoResponse(Exception):
    """No complete response came. The request may have taken effect, or may do so later."""


class Client(Protocol):
    """Sends requests and DNS queries to servers and agents."""

    async def request(
        self,
        node: str,
        method: str,
        path: str,
        *,
        params: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        timeout_s: float = 5.0,
    ) -> Response:
        """Send one request to one server or agent; never repeat it.

        Args:
            node: Name of the server or agent.
            method: HTTP method.
            path: Percent-encoded path.
            params: Query; a flag without a value is "".
            headers: Additional headers.
            body: The whole body.
            timeout_s: Time limit for the whole exchange, in seconds.

        Raises:
            NotSent: The request definitely had no effect.
            NoResponse: The outcome is unknown.
        """
        ...

    def stream(
        self, node: str, path: str, *, params: Mapping[str, str] | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Open an endless response; yield its bytes as they arrive, until the connection ends.

        Raises:
            NotSent: It could not be opened.
        """
        ...

    async def resolve(self, node: str, name: str, kind: str, timeout_s: float = 2.0) -> list[str]:
        """Query the DNS server of a server or agent; return the records as sorted text.

        Args:
            node: Name of the server or agent.
            name: Such as "web.service.consul".
            kind: "A" or "SRV".
            timeout_s: Time limit for the whole exchange, in seconds.

        Raises:
            NoResponse: No complete response came. (A query has no effect that could be unknown.)
        """
        ...


#: Values of `X-Raftreg-Error` that prove that a request had no effect: the definite errors of
#: `raftreg.errors`, and the reasons for which the state machine rejects a command.
DEFINITE_ERRORS: Final = frozenset(
    {
        # Rejected by the HTTP server, or never proposed.
        "acl_disabled",
        "busy",
        "conflict",
        "datacenter_unreachable",
        "forbidden",
        "invalid_request",
        "issuer_down",
        "method_not_allowed",
        "no_leader",
        "no_path_to_datacenter",
        "not_found",
        "not_proposed",
        "rejected",
        "store_full",
        "too_large",
        "too_many_watches",
        # Rejected by the state machine; see `Refused` in `raftreg.core`.
        "acl_bootstrapped",
        "check_critical",
        "duplicate",
        "graph",
        "invalid_entry",
        "invalid_session",
        "invalid_ttl",
        "keys_exist",
        "locks_of_consul",
        "missing_check",
        "missing_node",
        "missing_service",
        "missing_session",
        "no_authority",
        "not_movable",
        "query_exists",
        "refused",
        "restore_refused",
        "session_exists",
        "too_many",
    }
)


def outcome(response: Response) -> Type:
    """Return whether a write took effect, by its response: OK, FAIL or INFO (unknown).

    A status of 4xx is definite: the request was not proposed, or, with 409, the transaction was
    rolled back. A status of 5xx is definite only with an `X-Raftreg-Error` of `DEFINITE_ERRORS`;
    without it the write may have been proposed. In doubt the outcome is INFO: to take a write that
    happened for one that did not would report anomalies where there are none.
    """
    if response.status == 200:
        return Type.OK
    code = response.headers.get("x-raftreg-error", "")
    if 400 <= response.status < 500 or code in DEFINITE_ERRORS:
        return Type.FAIL
    return Type.INFO
