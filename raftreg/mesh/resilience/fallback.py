"""Fallback: a substitute for the response of a service that can't be reached.

Steps are tried in order: another service, a fixed response, the last good response. A denial never
has a fallback, since that would give out what intentions protect; nor has a bad request.
"""

from collections.abc import Collection
from typing import assert_never

import msgspec

from raftreg.core.config.entries.mesh_settings import LastGoodSettings, OtherService
from raftreg.core.config.entries.settings import MeshConfigError, within
from raftreg.mesh.resilience.last_good import Answer, LastGood
from raftreg.mesh.resilience.retry_on import IDEMPOTENT
from raftreg.mesh.types import Call, Reason

#: Response header that marks a fallback, with its kind.
FALLBACK_HEADER = "x-raftreg-fallback"

_STEPS_MAX = 8
_ALLOWED = frozenset(
    {
        Reason.NO_INSTANCE,
        Reason.CIRCUIT_OPEN,
        Reason.OVERLOAD,
        Reason.UPSTREAM_FAILED,
        Reason.DEADLINE,
    }
)


class FixedAnswer(msgspec.Struct, frozen=True, kw_only=True, tag="answer"):
    """Fallback to a fixed response.

    Attributes:
        answer: The response.
    """

    answer: Answer

    def __post_init__(self) -> None:
        """Check status and sizes, and that no header contains a line break."""
        within("answer.status", self.answer.status, 200, 599)
        within("answer.body", len(self.answer.body), 0, 1_048_576)
        within("answer.headers", len(self.answer.headers), 0, 64)
        for name, value in self.answer.headers:
            if not name or any(c in name + value for c in "\r\n\0"):
                raise MeshConfigError(
                    f"answer.headers: {name!r} must have a name and no line break"
                )


Step = OtherService | FixedAnswer | LastGoodSettings


def upstream_name(other: OtherService) -> str:
    """Return the name of the upstream to which a fallback leads."""
    return f"{other.subset}.{other.service}" if other.subset else other.service


class FallbackSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Fallbacks of a service.

    Attributes:
        steps: Fallbacks in order; at most one of the kind `LastGood`.
        reasons: Failures that have a fallback.

    Raises:
        MeshConfigError: There are too many steps, or a reason that can't have a fallback.
    """

    steps: tuple[Step, ...] = ()
    reasons: frozenset[Reason] = frozenset(
        {Reason.NO_INSTANCE, Reason.CIRCUIT_OPEN, Reason.OVERLOAD, Reason.UPSTREAM_FAILED}
    )

    def __post_init__(self) -> None:
        """Check the number of steps and the reasons."""
        within("steps", len(self.steps), 0, _STEPS_MAX)
        if sum(isinstance(step, LastGoodSettings) for step in self.steps) > 1:
            raise MeshConfigError("steps: only one may be of the kind last-good")
        for reason in self.reasons - _ALLOWED:
            raise MeshConfigError(f"reasons: there is no fallback for {reason.value}")


class Fallback:
    """Fallbacks of one upstream.

    Args:
        settings: Steps and reasons.

    Attributes:
        last_good: Cache for good responses; None if no step needs it.
    """

    __slots__ = ("last_good", "settings")

    def __init__(self, settings: FallbackSettings) -> None:
        self.settings = settings
        self.last_good: LastGood | None = None
        for step in settings.steps:
            if isinstance(step, LastGoodSettings):
                self.last_good = LastGood(step)

    def decide(
        self,
        call: Call,
        target: str,
        reason: Reason,
        now_s: float,
        *,
        sent: bool = False,
        tried: Collection[str] = (),
    ) -> OtherService | Answer | None:
        """Choose the first fallback that is possible.

        Args:
            call: The call.
            target: Its path and query as they were sent.
            reason: Cause of the failure.
            now_s: Monotonic time in seconds.
            sent: Whether the service may have acted on the call in any attempt.
            tried: Services that were called already. None is called twice, so that services which
                are fallbacks of each other do not form a loop.

        Returns:
            The other service, or the response; None: the caller gets the failure.
        """
        if reason not in self.settings.reasons:
            return None
        for step in self.settings.steps:
            found = self._take(step, call, target, now_s, sent, tried)
            if found is not None:
                return found
        return None

    def _take(
        self,
        step: Step,
        call: Call,
        target: str,
        now_s: float,
        sent: bool,
        tried: Collection[str],
    ) -> OtherService | Answer | None:
        """Return the fallback of one step; None if the step can't be used for this call.

        Another service is used once, and not for a call that may have taken effect, unless the
        method is idempotent or the step allows it. A last good response must be in the cache.
        """
        match step:
            case OtherService():
                repeatable = not sent or step.even_if_sent or call.method in IDEMPOTENT
                return step if repeatable and step.service not in tried else None
            case FixedAnswer():
                return _with_marker(step.answer, "answer")
            case LastGoodSettings():
                cache = self.last_good
                kept = None if cache is None else cache.get(call, target, now_s)
                return None if kept is None else _with_marker(kept, "last-good")
            case _:
                assert_never(step)


def _with_marker(answer: Answer, kind: str) -> Answer:
    """Return a response with the header that marks it as a fallback."""
    headers = (*answer.headers, (FALLBACK_HEADER, kind))
    return Answer(status=answer.status, headers=headers, body=answer.body)
