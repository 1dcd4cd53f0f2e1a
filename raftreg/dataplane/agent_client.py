"""HTTP client of the local agent that makes one attempt per call.

`RegistryClient` retries until its time limit, which suits a single call. Code that follows the
agent all the time needs to learn of a failure at once, and continues with what it has.
"""

import asyncio
from collections.abc import Sequence
from itertools import cycle
from types import TracebackType
from typing import Any, Self

import msgspec

from raftreg.client.access.client_file import ClientFile
from raftreg.client.access.defaults import Target
from raftreg.client.access.remedies import token_remedy
from raftreg.client.access.tokens import TokenSource
from raftreg.client.failures import classify
from raftreg.client.http import TOKEN_HEADER, HttpTransport, Response
from raftreg.client.options import Params, encode_params
from raftreg.client.records import duration_text
from raftreg.client.retry import base_url
from raftreg.client.tls import TlsOptions, client_tls
from raftreg.client.transport.request import Request
from raftreg.errors import DeadlineExceeded, RaftregError

CONNECT_S = 1.0
#: Time limit for a response, in addition to the time for which a blocking query may wait.
RESPONSE_S = 10.0
CONNECTIONS_MAX = 16
BODY_BYTES_MAX = 64 * 1024 * 1024


class AgentClient:
    """Client of the local agent; an async context manager.

    Args:
        address: "host:port", "http(s)://host:port" or "unix:///path". Without a scheme, and for the
            certificates of https, the environment counts; see `TlsOptions.from_environment`.
        token: Returns the token to send as `X-Consul-Token`; "" for none.
        file: See `Target.file`.
        tls: Certificates for HTTPS, in place of those of the environment.
        others: Further addresses. After a request without a response, the next one is used.

    Raises:
        ConfigurationError: The address is invalid.
    """

    def __init__(
        self,
        address: str,
        *,
        token: TokenSource = lambda: "",
        file: ClientFile | None = None,
        tls: TlsOptions | None = None,
        others: Sequence[str] = (),
    ) -> None:
        self._file = file
        secure = client_tls(tls)
        self._addresses = cycle([base_url(each, tls=secure.enabled) for each in (address, *others)])
        self.address = next(self._addresses)
        self.token = token
        self._transport = HttpTransport(
            connect_timeout_s=CONNECT_S, connections_max=CONNECTIONS_MAX, tls=secure, session=None
        )

    @classmethod
    def of(cls, target: Target) -> Self:
        """Return a client for the first address of a target."""
        return cls(target.addresses[0], token=target.token, file=target.file)

    def remedy(self, refusal: str) -> str:
        """See `token_remedy`."""
        return token_remedy(refusal, self._file, is_local=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections."""
        await self._transport.close()

    async def ask(
        self,
        method: str,
        path: str,
        *,
        params: Params | None = None,
        json: Any = None,
        wait_s: float = 0.0,
    ) -> Response:
        """Send one request. It must be idempotent, as it may arrive twice.

        Args:
            method: HTTP method.
            path: Percent-encoded path.
            params: Query parameters.
            json: Value to send as JSON; None for no body.
            wait_s: Seconds for which the agent may wait for a change; sent as `?wait`.

        Raises:
            DeadlineExceeded: There was no response in time.
            RaftregError: The agent can't be reached, or answered with an error.
        """
        token = self.token()
        waiting: Params = {"wait": duration_text(wait_s)} if wait_s else {}
        request = Request(
            method=method,
            path=path,
            query=encode_params({**(params or {}), **waiting}),
            headers={TOKEN_HEADER: token} if token else {},
            body=None if json is None else msgspec.json.encode(json),
            idempotent=True,
            body_bytes_max=BODY_BYTES_MAX,
        )
        limit_s = RESPONSE_S + wait_s * 17 / 16  # the agent adds jitter of up to 1/16
        address = self.address
        try:
            async with asyncio.timeout(limit_s) as scope:
                response = await self._transport.send(address, request)
        except (TimeoutError, RaftregError) as error:
            if address == self.address:  # else a concurrent request has moved on
                self.address = next(self._addresses)
            if not scope.expired():
                raise
            raise DeadlineExceeded(f"{address}: no response within {limit_s:g} s") from error
        if response.status == 403 and self.token() != token:  # replaced while the request waited
            return await self.ask(method, path, params=params, json=json, wait_s=wait_s)
        if not 200 <= response.status < 300:
            raise classify(response.status, response.body, response.headers)
        return response
