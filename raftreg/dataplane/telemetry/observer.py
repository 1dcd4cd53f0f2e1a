"""`CallObserver`: writes finished calls to the access log, and sends them as trace spans."""

import asyncio
from random import Random

from raftreg.dataplane.observe import Exchange, Observer
from raftreg.dataplane.telemetry.access_log import AccessLog
from raftreg.dataplane.telemetry.spans import SpanSender
from raftreg.dataplane.telemetry.trace_context import child, parse
from raftreg.mesh.proxy_config import ProxyConfig


class CallObserver(Observer):
    """Observer with an access log and traces; each may be off.

    Args:
        rng: Source of span ids.
        log_to: Access log: "stdout", "stderr" or the path of a file; "": the proxy's configuration
            decides whether and where to log.
        spans: Sends the spans; None: trace headers are forwarded unchanged.
        new_share: Share of calls without a trace for which a sampled trace begins, 0 to 1.
    """

    def __init__(
        self,
        rng: Random,
        *,
        log_to: str = "",
        spans: SpanSender | None = None,
        new_share: float = 0.0,
    ) -> None:
        self._rng = rng
        self._forced = bool(log_to)
        self._log = AccessLog(log_to or "stdout")
        self._logs = self._forced
        self._spans = spans
        self._new_share = new_share
        self.traces = spans is not None
        self.looks = self._logs or self.traces

    @property
    def dropped(self) -> int:
        """Number of access log lines that could not be written."""
        return self._log.dropped

    def apply(self, config: ProxyConfig) -> None:
        """Use the access log settings of a new configuration, unless `log_to` was given."""
        if not self._forced:
            self._logs = config.access_log
            self._log.destination = config.access_log_to
        self.looks = self._logs or self.traces

    def pass_on(self, traceparent: str) -> str:
        """Return the header of this proxy's span, a child of the received one."""
        return child(parse(traceparent), self._rng, self._new_share).header()

    def ended(self, exchange: Exchange) -> None:
        """Log a call, and send its span."""
        if self._logs:
            self._log.add(exchange)
        if self._spans is not None:
            self._spans.send(exchange)

    async def close(self) -> None:
        """Write and send what is left, for at most a few seconds."""
        await self._log.close()
        if self._spans is not None:
            await asyncio.to_thread(self._spans.close)
