"""Traces: the header is W3C's, and a collector gets the spans of sampled calls."""

import sys
from collections.abc import AsyncIterator
from random import Random

import msgspec
import pytest
from aiohttp import web
from hypothesis import given
from hypothesis import strategies as st
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

from raftreg.dataplane.http.request_fields import read_request_fields
from raftreg.dataplane.observe import Exchange
from raftreg.dataplane.telemetry.observer import CallObserver
from raftreg.dataplane.telemetry.spans import SpanSender
from raftreg.dataplane.telemetry.trace_context import TraceParent, child, parse
from raftreg.errors import ConfigurationError
from raftreg.listening import AppRunner

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
SAMPLED = f"00-{TRACE}-{SPAN}-01"
UNSAMPLED = f"00-{TRACE}-{SPAN}-00"


@pytest.mark.parametrize(
    ("header", "known"),
    [
        (SAMPLED, True),
        (f"00-{TRACE}-{SPAN}-ff", True),
        (f"cc-{TRACE}-{SPAN}-01", True),  # of a later version
        (f"cc-{TRACE}-{SPAN}-01-what-the-future-will-be-like", True),
        (f"cc-{TRACE}-{SPAN}-01.what", False),
        (f"00-{TRACE}-{SPAN}-01-more", False),
        (f"ff-{TRACE}-{SPAN}-01", False),
        (f"00-{TRACE.upper()}-{SPAN}-01", False),
        (f"00-{'0' * 32}-{SPAN}-01", False),
        (f"00-{TRACE}-{'0' * 16}-01", False),
        (f"00-{TRACE}-{SPAN}-1", False),
        (f"{SAMPLED}\n", False),
        ("", False),
    ],
)
def test_headers_are_read_as_the_standard_says(header: str, known: bool) -> None:
    """An invalid header begins a new trace."""
    place = parse(header)
    assert (place is not None) == known
    after = child(place, Random(1), 0.0)
    assert (f"{after.trace_id:032x}" == TRACE) == known
    assert f"{after.span_id:016x}" != SPAN


@pytest.mark.parametrize("traceparent", [SAMPLED, "00-1-2-3", ""])
def test_the_state_of_a_trace_goes_where_the_trace_goes(traceparent: str) -> None:
    """Beside a header that begins a new trace there is no state of another one."""
    block = f"\r\ntraceparent: {traceparent}\r\ntracestate: a=1\r\n\r\n".encode()
    known = parse(traceparent) is not None
    assert (b"tracestate: a=1\r\n" in read_request_fields(block, 9).encoded) == known


@given(st.integers(1, 2**128 - 1), st.integers(1, 2**64 - 1), st.integers(0, 3))
def test_a_header_that_is_written_can_be_read(trace_id: int, span_id: int, flags: int) -> None:
    """The same comes back."""
    place = TraceParent(trace_id, span_id, flags)
    assert parse(place.header()) == place


def test_whether_a_trace_is_sampled_is_for_its_beginning_to_say() -> None:
    """A proxy decides only over traces that begin with it."""
    rng = Random(1)
    assert not any(child(parse(UNSAMPLED), rng, 1.0).sampled for _ in range(20))
    assert all(child(parse(SAMPLED), rng, 0.0).sampled for _ in range(20))
    begun = [child(None, rng, 0.5).sampled for _ in range(100)]
    assert 20 < sum(begun) < 80


def test_headers_pass_where_nobody_takes_spans() -> None:
    """The proxy is not asked for a header at all."""
    assert not CallObserver(Random(1)).traces


class Collector:
    """An OTLP receiver."""

    def __init__(self) -> None:
        self.address = ""
        self.services: list[str] = []
        self.spans: list[Span] = []

    async def take(self, request: web.Request) -> web.Response:
        """POST /v1/traces, in protobuf."""
        assert request.content_type == "application/x-protobuf"
        told = ExportTraceServiceRequest.FromString(await request.read())
        for group in told.resource_spans:
            self.services += [
                each.value.string_value
                for each in group.resource.attributes
                if each.key == "service.name"
            ]
            self.spans += [span for scope in group.scope_spans for span in scope.spans]
        return web.Response(content_type="application/x-protobuf")


@pytest.fixture
async def collector() -> AsyncIterator[Collector]:
    """It listens on loopback."""
    found = Collector()
    app = web.Application()
    app.router.add_post("/v1/traces", found.take)
    runner = AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    found.address = "http://{}:{}".format(*runner.addresses[0][:2])
    yield found
    await runner.cleanup()


async def test_spans_of_sampled_calls_reach_a_collector(collector: Collector) -> None:
    """With their places in the trace, and without secrets."""
    observer = CallObserver(Random(1), spans=SpanSender(collector.address, "web"))
    assert observer.traces
    call = Exchange(
        direction="outbound",
        upstream="api",
        source="web",
        method="GET",
        target="/x?token=abc",
        status=503,
        reason="overload",
        attempts=2,
        began_unix_s=1_700_000_000.0,
        duration_s=0.5,
        parent=SAMPLED,
        traceparent=observer.pass_on(SAMPLED),
    )
    observer.ended(call)
    quiet = msgspec.structs.replace(call, parent=UNSAMPLED, traceparent=observer.pass_on(UNSAMPLED))
    observer.ended(quiet)
    await observer.close()
    (span,) = collector.spans
    assert collector.services == ["web"]
    assert (span.trace_id.hex(), span.parent_span_id.hex()) == (TRACE, SPAN)
    assert span.span_id.hex() == call.traceparent[36:52]
    assert (span.kind, span.status.code) == (Span.SPAN_KIND_CLIENT, Status.STATUS_CODE_ERROR)
    assert span.end_time_unix_nano - span.start_time_unix_nano == 500_000_000
    told = {each.key: each.value.string_value or each.value.int_value for each in span.attributes}
    assert told["url.query"] == "token=<redacted>"
    assert told["http.response.status_code"] == 503
    assert told["http.request.resend_count"] == 1


@pytest.mark.parametrize(
    "address", ["collector", "ftp://x", "http://", "http://x:99999", "http://["]
)
def test_an_address_that_is_none_is_refused(address: str) -> None:
    """Before anything starts."""
    with pytest.raises(ConfigurationError, match="give an address like"):
        SpanSender(address, "web")


def test_without_the_extra_the_error_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    """An address alone can't send."""
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    with pytest.raises(ConfigurationError, match=r"pip install 'raftreg\[otel\]'"):
        SpanSender("http://127.0.0.1:4318", "web")
