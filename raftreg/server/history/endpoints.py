"""Shared parts of the history's handlers."""

from raftreg.core.history.spans import Span
from raftreg.errors import InvalidRequest
from raftreg.http.params import Query
from raftreg.http.reads.source_age import CURRENT_S
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints
from raftreg.server.history.moments import Moment, Present, parse_moment
from raftreg.server.history.recorder import Recorder

GONE = {410: "the history is off, begins later, or lacks the value; the text says which"}
MOMENT = "an index, a time by RFC 3339, or a duration before now"


class HistoryEndpoints(Endpoints):
    """Base class of the endpoints that read the history."""

    def __init__(self, context: Context, recorder: Recorder) -> None:
        super().__init__(context)
        self._recorder = recorder

    def _now_ms(self) -> int:
        return int(self._context.clock.wall() * 1000)

    def _present(self) -> Present:
        state = self._context.machine.state
        return Present(state.index, state.index_floor)

    def _moment(self, params: Query, name: str, default: int = 0) -> Moment:
        """Parse a parameter; without it the result is the default index."""
        return parse_moment(text_of(params, name, str(default)), self._now_ms())

    def _unknown(self, until: Moment | None = None) -> list[Span]:
        """Return the time since a cut-off server was current as a gap, if a moment lies in it."""
        age_s, index = self._context.replica.state_age_s(), self._context.machine.state.index
        if age_s <= CURRENT_S:
            return []
        now_ms = self._now_ms()
        from_ms = int(max(now_ms - age_s * 1000, self._recorder.coverage().end_ms, 1))
        is_known = until is not None and until.value <= (from_ms if until.is_time else index)
        return [] if is_known else [Span(index, index, from_ms, now_ms)]


def text_of(params: Query, name: str, default: str = "") -> str:
    """Return a parameter. Raises `InvalidRequest` if it is not UTF-8."""
    text = params.get(name, default)
    if text.encode(errors="replace").decode() != text:
        raise InvalidRequest(f"Invalid {name}: it is not UTF-8")
    return text
