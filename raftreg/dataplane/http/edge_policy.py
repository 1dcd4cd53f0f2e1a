"""HTTP listener of an edge: its policy, its connections and the relay of their requests.

Requests come from customers, through a front proxy. They choose a service only by a listed host,
can't instruct the mesh, and learn nothing about it (`customer`).
"""

import asyncio
from typing import Final, cast

from msgspec.structs import replace

from raftreg.caches import Memo
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.http.customer import (
    Front,
    bare_error,
    public_head,
    without_claims,
    without_mesh_lines,
)
from raftreg.dataplane.http.downstream import DownstreamConnection
from raftreg.dataplane.http.errors import ProtocolError
from raftreg.dataplane.http.listener_policy import OutboundPolicy
from raftreg.dataplane.http.local_responses import empty_head
from raftreg.dataplane.http.names import FORWARDED_FOR
from raftreg.dataplane.http.request_fields import RequestFields
from raftreg.dataplane.http.request_relay import RequestRelay
from raftreg.dataplane.http.response_head import ResponseHead
from raftreg.dataplane.http.response_relay import ResponseRelay
from raftreg.dataplane.observe import Observer
from raftreg.mesh.edge import READY_PATH, EdgeListener
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.mesh.resilience.fallback import FALLBACK_HEADER
from raftreg.mesh.steps import STATUSES, Done, Refusal
from raftreg.mesh.types import Reason

__all__ = ["EdgeConnection", "EdgePolicy", "EdgeRelay", "Front"]

#: A DNS name with its final dot and a port.
_AUTHORITY_CHARS_MAX: Final = 260
_REASON: Final = "x-raftreg-reason"


class EdgePolicy(OutboundPolicy):
    """Policy of an edge's listener: the host of a request selects a listed service.

    Args:
        engine: Makes the decisions.
        observer: Receives finished calls.
        port: Port of the listener in the edge's entry.
        front: The front proxies.
    """

    is_edge = True

    def __init__(self, engine: MeshEngine, observer: Observer, port: int, front: Front) -> None:
        super().__init__(engine, observer)
        self.front = front
        self._listener = self._closed = EdgeListener(port=port)
        self._config: ProxyConfig | None = None

    def upstream(self, authority: str) -> str:
        """Return the service that is listed for a host; "" if there is none."""
        if self._engine.config is not self._config:
            config = self._config = self._engine.config
            listeners = (config and config.edge) or ()
            own = (each for each in listeners if each.port == self._closed.port and not each.tcp)
            self._listener = next(own, self._closed)
        return self._listener.service(authority) if len(authority) <= _AUTHORITY_CHARS_MAX else ""

    def missing(self, name: str, authority: str) -> Refusal:
        """Return 404 for a host that is not listed, and 503 for a service without an upstream."""
        if name or self._config is None:
            reason, detail = Reason.NO_INSTANCE, "the edge has no usable routes for the service"
        else:
            reason, detail = Reason.NO_ROUTE, f"the host {authority[:100]!r} is not listed"
        return Refusal(reason, STATUSES[reason], detail=detail)

    def identity_lines(
        self, fields: RequestFields, source: str, datacenter: str, address: str
    ) -> bytes:
        """Name the customer, and nobody else, in `X-Forwarded-For`."""
        del fields, source, datacenter
        return b"x-forwarded-for: %b\r\n" % address.encode()


class _CustomerFields:
    """Parser of the header fields on one connection; `forwarded_for` is the customer's address."""

    __slots__ = ("_front", "_is_trusted", "_parse", "_peer")

    def __init__(self, parse: Memo[bytes, RequestFields], front: Front, peer: str) -> None:
        self._parse = parse
        self._front = front
        self._peer = front.customer(peer, peer)  # in normal form
        self._is_trusted = front.trusts(peer)

    def __getitem__(self, block: bytes) -> RequestFields:
        block, claimed = without_claims(block)
        fields = self._parse[block]
        address = self._front.customer(claimed, self._peer) if self._is_trusted else self._peer
        headers = {**fields.headers, FORWARDED_FOR: address}
        return replace(fields, headers=headers, forwarded_for=address)


class EdgeConnection(DownstreamConnection):
    """Connection of a front proxy. Its `address` is that of the present request's customer."""

    __slots__ = ()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, and parse its requests as those of customers."""
        super().connection_made(transport)
        self._idle_s = self._proxy.limits.edge_idle_s
        front = cast(EdgePolicy, self.policy).front
        self._parse_fields = _CustomerFields(self._proxy.request_fields, front, self.address)

    def rejection(self, error: ProtocolError) -> tuple[bytes, bytes]:
        """Return the response to an invalid request, without the reason."""
        return empty_head(error.http_status, self.date()), b""


class EdgeRelay(RequestRelay):
    """Relays one request of a customer."""

    __slots__ = ()

    def begin(self, *, discovered: bool = False) -> None:
        """Start the call, or respond to a readiness check."""
        if self._line.path != READY_PATH:
            super().begin(discovered=discovered)
            return
        downstream = self._downstream
        self._upstream_name, self._began_s = "", downstream.now()
        why = cast(EdgePolicy, downstream.policy).front.not_ready()
        status = 503 if why else 200
        self._write_local(status, "", why, empty_head(status, downstream.date()), b"")

    def _is_reported(self, status: int) -> bool:
        """Leave out passing readiness checks, of which front proxies send several a second."""
        return status != 200 or self._line.path != READY_PATH

    def _write_error(self, status: int, reason: str, detail: str, head: bytes, body: bytes) -> None:
        del body
        self._write_local(status, reason, detail, bare_error(head), b"")

    def _write_local(self, status: int, reason: str, detail: str, head: bytes, body: bytes) -> None:
        super()._write_local(status, reason, detail, without_mesh_lines(head), body)

    def interim_received(self, head: ResponseHead) -> None:
        """Forward only "100 Continue": nginx 1.22 takes early hints for the final response."""
        if head.status == 100:
            super().interim_received(public_head(head, with_fields=False))

    def _switch(self, step: Done, head: ResponseHead, content: bytes) -> None:
        super()._switch(step, public_head(head, with_fields=True), content)

    def _write_response(
        self,
        step: Done,
        head: ResponseHead,
        content: bytes,
        trailers: bytes | None,
        now_s: float,
    ) -> ResponseRelay | None:
        """Forward a response; of an error that a later sidecar generated, only the status."""
        headers = head.headers
        if head.status < 400 or _REASON not in headers or FALLBACK_HEADER in headers:
            head = public_head(head, with_fields=not step.routed.unchanged)
            return super()._write_response(step, head, content, trailers, now_s)
        assert self._machine is not None
        self._release_upstream(now_s, complete=trailers is not None)
        self._machine.close(now_s)
        lines = head.encoded if head.has_date else head.encoded + self._downstream.date()
        detail = headers.get("x-raftreg-detail", "")
        self._write_error(head.status, headers[_REASON], detail, lines, content)
        return None
