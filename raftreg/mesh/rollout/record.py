"""The stored record of a rollout's present step. Pure."""

from typing import Any

import msgspec

from raftreg.core.config.entries.rollout import Rollout
from raftreg.errors import InvalidRequest
from raftreg.mesh.histogram import COUNT_MAX, Histogram, WireHistogram, from_wire, merged
from raftreg.mesh.rollout.course import Window
from raftreg.mesh.rollout.verdict import WORSE_AT, StepSums


class StepRecord(msgspec.Struct, kw_only=True):
    """Progress of a step, from which a new leader continues. It is stored under a key.

    Attributes:
        number, step: Number of the rollout, and its step.
        lasted_s: Duration of the step so far, without the time in which there were no instances.
        waiting: The new version has no instance, or none has been healthy yet.
        usual_errors: Share of failed calls at the last comparison.
        usual_p99_s: 99th percentile of the durations at the last comparison.
        unjudged_share: Share of the present calls that can't be compared.
        sums: Sums of the judged calls.
        course: All calls since the beginning of the rollout, for charts.
    """

    number: int
    step: int
    lasted_s: float = 0.0
    waiting: bool = True
    usual_errors: float = 0.0
    usual_p99_s: float = 0.0
    unjudged_share: float = 0.0
    sums: StepSums = msgspec.field(default_factory=StepSums)
    course: tuple[Window, ...] = ()

    def encode(self) -> bytes:
        """Encode as JSON."""
        return msgspec.json.encode(self, enc_hook=Histogram.to_wire)


def decode_record(data: bytes) -> StepRecord:
    """Decode a stored record and check all of it, so that its sums can be compared.

    Raises:
        InvalidRequest: It is invalid.
    """
    try:
        record = msgspec.json.decode(data, type=StepRecord, dec_hook=_histogram)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidRequest(f"record of a rollout: {error}") from error
    sums = record.sums
    numbers = (record.lasted_s, record.usual_errors, record.usual_p99_s, record.unjudged_share)
    errors = (sums.errors, sums.outage_errors, sums.client_errors)
    measures = (*errors, sums.p50, sums.p90, sums.p50_over, sums.p90_over)
    if not (
        all(0 <= number <= COUNT_MAX for number in numbers)
        and WORSE_AT <= sums.worse_at <= COUNT_MAX
        and all(measure.is_valid for measure in measures)
        and all(moments.is_valid for moments in sums.moments.values())
        and all(window.is_valid for window in record.course)
    ):
        raise InvalidRequest("record of a rollout: a number is out of range")
    return record


def _histogram(expected: type, value: Any) -> Any:
    del expected  # the only type that msgspec does not know
    return from_wire(msgspec.convert(value, WireHistogram))


def next_record(rollout: Rollout, old: StepRecord | None) -> StepRecord:
    """Return the record of a step that begins.

    Args:
        rollout: The rollout at this step.
        old: The last record, perhaps of an earlier rollout; None if there is none.
    """
    found = StepRecord(number=rollout.number, step=rollout.step)
    if old is None or old.number != rollout.number:
        return found
    found.waiting, found.unjudged_share = old.waiting, old.unjudged_share
    found.usual_errors, found.usual_p99_s = old.usual_errors, old.usual_p99_s
    found.course = old.course
    errors = old.sums.all_errors()
    if errors.old:  # else nothing was compared, as at 100 %
        found.usual_errors = (errors.old_hits + errors.new_hits) / (errors.old + errors.new)
        found.usual_p99_s = merged((old.sums.old, old.sums.new)).quantile_s(0.99)
    return found
