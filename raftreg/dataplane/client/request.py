"""HTTP request of one call: its upstream, and its attempts with aiohttp."""

import asyncio
import math
import os
import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Final

import aiohttp
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from raftreg.caches import KIB, memo
from raftreg.config import join_host_port
from raftreg.dataplane.client.body import Upload
from raftreg.dataplane.client.connection_pools import (
    ConnectionPools,
    TargetPool,
    connect_timeout_s,
    failure_of,
)
from raftreg.dataplane.client.context import inherited
from raftreg.dataplane.client.response import too_large
from raftreg.dataplane.connections import cause_of, connect_cause
from raftreg.errors import InvalidRequest, NotInMesh, RaftregError, TooLarge
from raftreg.mesh.call_machine import CallMachine
from raftreg.mesh.deadline import deadline_headers
from raftreg.mesh.decide import Mesh
from raftreg.mesh.outside import Outside, stays_inside
from raftreg.mesh.resilience.retry_on import NOT_BEGUN
from raftreg.mesh.steps import Send
from raftreg.mesh.types import Call, Cause, Failure, Instance, Outcome
from raftreg.runtime.tracebacks import without_frames

#: DNS domains of the registry, which are allowed after a service name.
DOMAINS: Final = (".service.consul", ".connect.consul", ".virtual.consul")
_FORMS: Final = "http://SERVICE/…, http://SUBSET.SERVICE/… or http://SERVICE.service.consul/…"
#: Two time limits that differ by less are treated as one, which saves a timer.
_SAME_S: Final = 0.001
_NO_HEADERS: Final[CIMultiDictProxy[str]] = CIMultiDictProxy(CIMultiDict())
#: aiohttp rounds longer timeouts up to whole seconds.
_CEIL_THRESHOLD_S: Final = 1e9


def upstream_of(url: URL) -> str:
    """Return the upstream that a URL names: `api`, `v2.api` for a subset, or `api.service.east`.

    Raises:
        NotInMesh: The URL does not name a service.
    """
    return _upstream(url.scheme, url.raw_host or "", url.explicit_port)


@memo("upstream_names", 512 * KIB)
def _upstream(scheme: str, host: str, port: int | None) -> str:
    """See `upstream_of`. The result is cached, as programs call few different services."""
    name = host.removesuffix(".")
    for domain in DOMAINS:
        name = name.removesuffix(domain)
    parts = name.split(".")
    if len(parts) > 3 and (parts[-3], parts[-1]) == ("service", "consul"):  # with a datacenter
        name, parts = name.removesuffix(".consul"), parts[:-3]
    if len(parts) > 2 or "" in parts or ":" in name or name == "localhost":
        shown = f"{scheme}://{host}/" if host else "a URL without a host"
        raise NotInMesh(
            f"{shown} names no service of the mesh: write {_FORMS}; "
            "to call another host, list it in `outside`"
        )
    if scheme != "http":
        raise NotInMesh(
            f"{scheme}://{host}/: write http://{host}/; the client encrypts the call itself if the "
            "service takes part in the mesh"
        )
    if port is not None:
        raise NotInMesh(f"{host}:{port}: leave the port out; the registry knows it")
    return name


def call_of(
    method: str, url: URL, headers: Mapping[str, str], source: str, *, upgrade: bool = False
) -> Call:
    """Describe a call for the decisions of the mesh.

    Args:
        method: HTTP method.
        url: URL that is called.
        headers: Headers by name in lower case.
        source: Service that makes the call.
        upgrade: Whether it opens a WebSocket.
    """
    path = url.raw_path
    return Call(
        method=method.upper(),
        path=url.path if "%" in path else path,
        query=dict(url.query) if url.raw_query_string else {},
        headers=headers,
        source=source,
        upgrade=upgrade,
    )


def server_name(step: Send) -> str | None:
    """Return the server name for the TLS of an attempt; None for plaintext."""
    outside = step.target.outside
    if outside is not None and outside.tls is not None:
        return outside.tls.name
    return step.target.sni if step.instance.secure else None


class Request:
    """Sends the attempts of one call, one at a time.

    Args:
        mesh: Makes the decisions.
        upstream: Name of the upstream.
        call: Description of the call.
        url: URL as the caller wrote it.
        upload: The request body.
        pools: Connections.

    Attributes:
        read_body: Read the whole response body as a part of the attempt, so that a failure in it
            can be retried. False for streamed responses.
        buffer_bytes: A streamed body that announces at most this length is read as a whole, too.
        silence_s: The caller's limit on each wait for data of the response.
        body_bytes_max: Limit on the length of a response body that is read as a whole.
        target: Path and query as they are sent.
        machine: State machine of the call; set when the call begins, as is `now_s`.
        now_s: Returns monotonic seconds.
        response: Last response; None without one.
        body: Body of that response; None if it was not read.
        instance: Key of the instance that the last attempt was sent to.
        last_error: Description of the last failure, for error messages.
        may_have_acted: An instance may have acted on the request.
    """

    machine: CallMachine
    now_s: Callable[[], float]

    def __init__(
        self,
        mesh: Mesh,
        upstream: str,
        call: Call,
        url: URL,
        upload: Upload,
        pools: ConnectionPools,
    ) -> None:
        self.mesh = mesh
        self.upstream = upstream
        self.call = call
        self.url = url
        query = url.raw_query_string
        self.target = f"{url.raw_path}?{query}" if query else url.raw_path
        self.upload = upload
        self._pools = pools
        self.read_body = True
        self.buffer_bytes = 0
        self.silence_s = math.inf
        self.body_bytes_max = 0
        self._pool: TargetPool | None = None
        self.response: aiohttp.ClientResponse | None = None
        self.body: bytes | None = None
        self._sent_s = 0.0
        self.instance = ""
        self.last_error = ""
        self.may_have_acted = False

    @property
    def response_headers(self) -> Mapping[str, str]:
        """Headers of the last response; empty without one."""
        return _NO_HEADERS if self.response is None else self.response.headers

    async def send(self, step: Send) -> Outcome:
        """Make one attempt, and return its result.

        Raises:
            InvalidRequest: The request can't be sent.
            TooLarge: The response body is over the limit.
            Exception: The caller's own stream failed.
        """
        self._sent_s = began_s = self.now_s()
        self.instance = step.instance.key
        self._use(self._pools.of(step.target))
        try:
            status = await self._send_within_limits(step, began_s)
            duration_s = self.now_s() - self._sent_s
            if self.response is not None and status < 500 and self._reads(self.response):
                self.body = await _read_body(self.response, self.body_bytes_max)
        except TooLarge:
            raise
        except aiohttp.InvalidURL as error:
            raise _unsendable(error) from error
        except (aiohttp.ClientError, OSError, RaftregError) as error:
            return self._failed(step, without_frames(error), began_s)
        except (ValueError, TypeError) as error:  # last: some TLS errors are ValueErrors too
            raise _unsendable(error) from error
        self.may_have_acted = True
        return Outcome(status=status, duration_s=duration_s)

    def _body_sent(self) -> None:
        """Measure the latency from now on: the time of the caller's stream is not a part of it."""
        self._sent_s = self.now_s()

    def _reads(self, response: aiohttp.ClientResponse) -> bool:
        """Tell whether the body of a response is read as a part of the attempt."""
        return self.read_body or 0 < (response.content_length or 0) <= self.buffer_bytes

    def drop_response(self) -> None:
        """Discard the last response; close its connection unless the body was read."""
        response, self.response, self.body = self.response, None, None
        if response is not None:
            response.close()

    def _failed(self, step: Send, error: Exception, began_s: float) -> Outcome:
        """Return the result of a failed attempt, and describe it in `last_error`.

        Raises:
            Exception: The caller's own stream failed, which is no fault of the instance.
        """
        self.drop_response()
        if self.upload.error is not None:
            raise self.upload.error
        failure = failure_of(error)
        self.may_have_acted = self.may_have_acted or failure not in NOT_BEGUN
        text = (self._pool and self._pool.tls_failure(error)) or _described(error, failure)
        self.last_error = f"{step.instance.address}:{step.instance.port}: {text}"
        is_garbled = isinstance(error, aiohttp.ClientResponseError)
        cause = Cause.PROTOCOL if is_garbled else cause_of(error)
        if failure is Failure.CONNECT:
            cause = connect_cause(error, connect_timeout_s(step) / step.target.connect_timeout_s)
        return Outcome(failure=failure, cause=cause, duration_s=self.now_s() - began_s)

    async def _send_within_limits(self, step: Send, now_s: float) -> int:
        """Send the request within the time limits of the attempt and of the call.

        The limit of the attempt ends with the response head; that of the call covers the body too.

        Returns:
            HTTP status of the response.

        Raises:
            TimeoutError: A limit has passed.
        """
        pool, left_s = self._pool, step.deadline_s - now_s
        assert pool is not None
        if left_s <= 0.0:  # aiohttp would take 0 for no limit
            raise aiohttp.ConnectionTimeoutError
        if step.timeout_s < left_s - _SAME_S:
            async with asyncio.timeout(step.timeout_s):
                return await self.send_head(pool, step, left_s)
        return await self.send_head(pool, step, left_s)

    async def send_head(self, pool: TargetPool, step: Send, left_s: float) -> int:
        """Send the request, and return the status once the response head has arrived.

        Args:
            pool: Connections to the target.
            step: Decision of the mesh.
            left_s: Remaining time of the call in seconds.
        """
        idle_s = min(self.machine.timeouts.idle_s or math.inf, self.silence_s)
        headers = self.headers_for(step, left_s)
        has_no_type = headers.get("content-type") == ""
        if has_no_type:
            headers = CIMultiDict(pair for pair in headers.items() if pair != ("content-type", ""))
        self.response = response = await pool.session.request(
            self.call.method,
            self.url_for(step),
            headers=headers,
            skip_auto_headers=("content-type",) if has_no_type else None,
            data=self.upload.for_attempt(self._body_sent),
            allow_redirects=False,
            ssl=await pool.tls(step),
            server_hostname=server_name(step),
            timeout=aiohttp.ClientTimeout(
                total=None if math.isinf(left_s) else left_s,
                sock_connect=connect_timeout_s(step),
                sock_read=idle_s if 0.0 < idle_s < left_s else None,
                ceil_threshold=_CEIL_THRESHOLD_S,
            ),
        )
        return response.status

    def url_for(self, step: Send) -> URL:
        """Return the URL of an attempt: the instance's address, and the path after the route."""
        instance, rewrite = step.instance, step.routed.rewrite
        path = self.url.raw_path
        return URL.build(
            scheme="http" if server_name(step) is None else "https",
            authority=join_host_port(instance.address, instance.port),
            path=path if rewrite is None else rewrite.applied(path),
            query_string=self.url.raw_query_string,
            encoded=True,
        )

    def headers_for(self, step: Send, left_s: float) -> Mapping[str, str]:
        """Return the headers of an attempt: the caller's, the deadline, and the route's changes."""
        headers = {"host": self.url.raw_host or "", **self.call.headers}
        if step.target.outside is None:
            headers |= deadline_headers(self.call, left_s, self.machine.timeouts)
        else:
            headers = _for_outside(headers, step.target.outside, step.instance)
        changes = step.routed.request
        return CIMultiDict(changes.applied(headers.items())) if changes else headers

    def end(self) -> None:
        """Release connection and pool. Further calls have no effect."""
        if self.response is not None:
            self.response.close()
        self._use(None)

    def _use(self, pool: TargetPool | None) -> None:
        """Change the pool in whose `uses` this request counts; None: no pool."""
        if self._pool is not None:
            self._pool.uses -= 1
        if pool is not None:
            pool.uses += 1
        self._pool = pool


def _for_outside(headers: dict[str, str], outside: Outside, instance: Instance) -> dict[str, str]:
    """Return headers with the outside name as `Host`, and without inner and inherited ones."""
    traced = inherited().headers
    kept = {
        name: value
        for name, value in headers.items()
        if not stays_inside(name) and traced.get(name) != value
    }
    if not outside.keeps_host:
        kept["host"] = outside.host(instance.address, instance.port)
    return kept


async def _read_body(response: aiohttp.ClientResponse, bytes_max: int) -> bytes:
    """Read the whole body.

    Raises:
        TooLarge: It is longer than `bytes_max`.
    """
    content = response.content
    if content.is_eof():  # a short body arrives together with the head
        body = content.read_nowait(-1)
    else:
        body = b"".join([part async for part in _limited(content, bytes_max)])
    if len(body) > bytes_max:
        raise too_large(bytes_max)
    return body


async def _limited(content: aiohttp.StreamReader, bytes_max: int) -> AsyncIterator[bytes]:
    size_bytes = 0
    async for chunk in content.iter_any():
        size_bytes += len(chunk)
        if size_bytes > bytes_max:
            raise too_large(bytes_max)
        yield chunk


def _unsendable(error: Exception) -> InvalidRequest:
    return InvalidRequest(f"this request can't be sent: {error}")


def _described(error: Exception, failure: Failure) -> str:
    """Describe a failed attempt in a few words."""
    if isinstance(error, aiohttp.ClientConnectorError):
        number = error.os_error.errno
        if isinstance(error.os_error, ssl.SSLError) or not number:
            return str(error.os_error)
        return os.strerror(number).lower()
    if failure is Failure.TIMEOUT:
        return "no response in time"
    if isinstance(error, aiohttp.ClientResponseError):  # without the received data, it may be long
        return error.message.strip().partition("\n")[0].rstrip(":").lower()
    return " ".join(str(error).split()) or type(error).__name__
