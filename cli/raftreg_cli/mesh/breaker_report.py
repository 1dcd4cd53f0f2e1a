"""Output of `raftreg mesh breaker test`: timeline, transitions and balance. Pure."""

from collections.abc import Iterator
from typing import Any

from raftreg.core.config.entries.mesh_settings import BreakerSettings
from raftreg.mesh.resilience.breaker import Cause, State, Transition
from raftreg.mesh.resilience.breaker_trial import Step, Trial
from raftreg_cli.mesh.text import duration, heights, percent

_STATES = {State.CLOSED: "─", State.HALF_OPEN: "▒", State.OPEN: "█"}
_CAUSES = {
    Cause.CONSECUTIVE_FAILURES: "too many calls failed in a row",
    Cause.ERROR_RATE: "{failures} of {calls} calls had failed",
    Cause.SLOW_RATE: "{slow} of {calls} calls were slow",
    Cause.WAITED: "its open time was over: a few trial calls are allowed",
    Cause.TRIAL_FAILED: "a trial call failed",
    Cause.TRIAL_SLOW: "a trial call was slow",
    Cause.TRIALS_HUNG: "trial calls got no response",
    Cause.RECOVERED: "the trial calls succeeded",
}
#: Number of transitions that are listed.
_LISTED_MAX = 12


def as_text(service: str, trial: Trial, settings: BreakerSettings) -> Iterator[str]:
    """Yield the lines: timeline, transitions with their causes, and the effect of the breaker."""
    yield f"{service}: {_seconds(_lasts_s(trial))} with {trial.calls:,} simulated calls"
    yield ""
    yield from _timeline(trial.steps, _lasts_s(trial))
    yield ""
    yield from _changes(trial.transitions)
    yield ""
    yield from _balance(trial, settings)


def _timeline(steps: tuple[Step, ...], lasts_s: float) -> Iterator[str]:
    """Yield a row of characters for each measured value, one character per step."""
    rows = {
        "would fail": heights(step.doomed / max(step.calls, 1) for step in steps),
        "breaker": "".join(_STATES[step.state] for step in steps),
        "failed": heights(step.failed / max(step.calls, 1) for step in steps),
        "refused": heights(step.refused / max(step.calls, 1) for step in steps),
    }
    for name, row in rows.items():
        yield f"{name:>10}  {row}".rstrip()
    end = _seconds(lasts_s)
    yield f"{'':>10}  0 s{end:>{len(steps) - 3}}"
    yield f"{'':>10}  breaker: ─ closed  █ open  ▒ half-open"


def _changes(transitions: tuple[Transition, ...]) -> Iterator[str]:
    """Yield a line for each transition of the breaker, up to `_LISTED_MAX`."""
    if not transitions:
        yield "The breaker never opened."
    for each in transitions[:_LISTED_MAX]:
        why = _CAUSES[each.cause].format(failures=each.failures, calls=each.calls, slow=each.slow)
        lasts = f", for {_seconds(each.open_s)}" if each.open_s else ""
        yield f"{_seconds(each.at_s):>10}  {each.after.value}{lasts}: {why}"
    if len(transitions) > _LISTED_MAX:
        yield f"{'':>10}  and {len(transitions) - _LISTED_MAX} more transitions"


def _balance(trial: Trial, settings: BreakerSettings) -> Iterator[str]:
    """Yield sentences that compare the simulation with and without the breaker."""
    if not trial.transitions:
        yield f"{trial.failed:,} calls failed."
        yield (
            f"It opens after {settings.consecutive_failures_max} failures in a row, or when "
            f"{percent(settings.error_rate_max)} of at least {settings.volume_min} calls fail. "
            "Try lower thresholds with --set."
        )
        return
    yield (
        f"Without the breaker {trial.doomed:,} calls would have failed. With it {trial.failed:,} "
        f"failed, and {trial.refused:,} were refused at once."
    )
    saved_s = max(trial.waited_without_s - trial.waited_s, 0.0)
    yield f"Callers waited {_seconds(saved_s)} less for calls that failed."
    if trial.refused_in_vain:
        share = trial.refused_in_vain / max(trial.calls, 1)
        yield f"{trial.refused_in_vain:,} refused calls would have succeeded ({percent(share)})."
    if trial.recovered_s is None:
        yield "The breaker was not closed at the end: simulate a longer time with --after."


def as_json(trial: Trial) -> dict[str, Any]:
    """Return the simulation for JSON output."""
    return {
        "tripped_s": trial.tripped_s,
        "recovered_s": trial.recovered_s,
        "calls": trial.calls,
        "failed": trial.failed,
        "refused": trial.refused,
        "refused_in_vain": trial.refused_in_vain,
        "would_fail": trial.doomed,
        "waited_s": round(trial.waited_s, 3),
        "waited_without_s": round(trial.waited_without_s, 3),
        "transitions": [
            {
                "at_s": round(each.at_s, 3),
                "state": each.after.value,
                "cause": each.cause.value,
                "open_s": round(each.open_s, 3),
            }
            for each in trial.transitions
        ],
        "steps": [
            {
                "at_s": round(step.at_s, 3),
                "state": step.state.value,
                "calls": step.calls,
                "failed": step.failed,
                "refused": step.refused,
                "would_fail": step.doomed,
            }
            for step in trial.steps
        ],
    }


def _lasts_s(trial: Trial) -> float:
    """Return the length of the simulation: the start of the last step, and the length of a step."""
    steps = trial.steps
    return steps[-1].at_s + (steps[1].at_s if len(steps) > 1 else 0.0)


def _seconds(seconds: float) -> str:
    return duration(seconds * 1000)
