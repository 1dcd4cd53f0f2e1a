"""Trace spans of calls, sent to a collector by OTLP over HTTP (needs the extra `raftreg[otel]`).

Protocol: https://opentelemetry.io/docs/specs/otlp/#otlphttp. Names of attributes:
https://opentelemetry.io/docs/specs/semconv/http/http-spans/. The SDK queues the spans and sends
them from its own thread. Spans that don't fit into its queue are dropped.
"""

import threading
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from raftreg.config.url_secrets import shown_url
from raftreg.dataplane.observe import Exchange
from raftreg.dataplane.telemetry.trace_context import TraceParent, parse
from raftreg.errors import ConfigurationError
from raftreg.http.access.redaction import without_credentials
from raftreg.runtime.extras import install_command
from raftreg.version import build

if TYPE_CHECKING:
    from opentelemetry.trace import SpanContext, Status

TRACES_PATH: Final = "/v1/traces"
SEND_TIMEOUT_S: Final = 5.0
CLOSE_S: Final = 2.0
_NS_PER_S: Final = 1_000_000_000


class SpanSender:
    """Creates and sends the spans of finished calls.

    Args:
        address: URL of the collector, as "http://host:4318". `TRACES_PATH` is added if it has no
            path.
        service: Resource name (`service.name`) of the spans.

    Raises:
        ConfigurationError: The address is invalid, or OpenTelemetry is not installed.
    """

    def __init__(self, address: str, service: str) -> None:
        endpoint = _endpoint(address)
        try:
            from opentelemetry import trace  # noqa: PLC0415  # optional: the extra `otel`
            from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter  # noqa: PLC0415
            from opentelemetry.sdk.resources import Resource  # noqa: PLC0415
            from opentelemetry.sdk.trace import ReadableSpan  # noqa: PLC0415
            from opentelemetry.sdk.trace.export import BatchSpanProcessor  # noqa: PLC0415
            from opentelemetry.sdk.util.instrumentation import InstrumentationScope  # noqa: PLC0415
        except ImportError as error:
            raise ConfigurationError(
                f"traces to {address} need OpenTelemetry, which is not installed: "
                f"{install_command('otel')}"
            ) from error
        self._api = trace
        self._span = ReadableSpan
        self._resource = Resource.create({"service.name": service})
        self._scope = InstrumentationScope("raftreg.mesh", build())
        exporter = OTLPSpanExporter(endpoint=endpoint, timeout=SEND_TIMEOUT_S)
        self._processor = BatchSpanProcessor(exporter)

    def send(self, exchange: Exchange) -> None:
        """Queue the span of a call if its trace is sampled."""
        own = parse(exchange.traceparent)
        if own is None or not own.sampled:
            return
        api, parent = self._api, parse(exchange.parent)
        inbound = exchange.direction == "inbound"
        began_ns = int(exchange.began_unix_s * _NS_PER_S)
        span = self._span(
            name=f"{exchange.method or 'TCP'} {exchange.upstream}",
            context=self._context(own, remote=False),
            parent=None if parent is None else self._context(parent, remote=True),
            resource=self._resource,
            attributes=_attributes(exchange),
            kind=api.SpanKind.SERVER if inbound else api.SpanKind.CLIENT,
            status=self._status(exchange),
            start_time=began_ns,
            end_time=began_ns + int(exchange.duration_s * _NS_PER_S),
            instrumentation_scope=self._scope,
        )
        self._processor.on_end(span)

    def close(self) -> None:
        """Send the queued spans; blocks for at most `CLOSE_S`."""
        # The SDK would try for longer, and must not keep the process alive.
        last = threading.Thread(target=self._processor.shutdown, name="last spans", daemon=True)
        last.start()
        last.join(CLOSE_S)

    def _context(self, span: TraceParent, *, remote: bool) -> SpanContext:
        flags = self._api.TraceFlags(span.flags)
        return self._api.SpanContext(span.trace_id, span.span_id, remote, flags)

    def _status(self, exchange: Exchange) -> Status:
        """Return the span status: a 4xx is an error of the client's span, not of the server's."""
        lowest = 500 if exchange.direction == "inbound" else 400
        failed = exchange.status >= lowest or (not exchange.status and bool(exchange.method))
        code = self._api.StatusCode.ERROR if failed else self._api.StatusCode.UNSET
        return self._api.Status(code, exchange.reason or None if failed else None)


def _attributes(exchange: Exchange) -> dict[str, str | int]:
    path, _, query = without_credentials(exchange.target).partition("?")
    found: dict[str, str | int] = {
        "http.request.method": exchange.method,
        "url.path": path,
        "url.query": query,
        "http.response.status_code": exchange.status,
        "http.request.resend_count": max(exchange.attempts - 1, 0),
        "client.address": exchange.peer,
        "raftreg.source": exchange.source,
        "raftreg.destination": exchange.upstream,
        "raftreg.instance": exchange.instance,
        "raftreg.reason": exchange.reason,
    }
    return {name: value for name, value in found.items() if value}


def _endpoint(address: str) -> str:
    try:
        parts = urlsplit(address)
        usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        usable = False
    if not usable:
        raise ConfigurationError(
            f"traces can't be sent to {shown_url(address)[:200]!r}: "
            "give an address like http://127.0.0.1:4318"
        )
    return address if parts.path not in ("", "/") else address.rstrip("/") + TRACES_PATH
