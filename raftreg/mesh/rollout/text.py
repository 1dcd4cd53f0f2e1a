"""Figures of a rollout as text. Pure."""

from raftreg.core.config.entries.rollout import RolloutLimits
from raftreg.mesh.rollout.verdict import LATENCY, StepSums, Verdict


def percent(share: float) -> str:
    """Format a share from 0 to 1 with two significant digits; from 10 % on with three."""
    digits = 2 if share < 0.1 else 3
    return f"{float(f'{100 * share:.{digits}g}'):g} %"


def milliseconds(duration_s: float) -> str:
    """Format a duration with two significant digits."""
    return f"{_rounded_ms(duration_s):g} ms"


def _rounded_ms(duration_s: float) -> float:
    return float(f"{1000 * duration_s:.2g}")


def described_difference(verdict: Verdict, sums: StepSums, limits: RolloutLimits) -> str:
    """Describe how the new version exceeds a limit; "" if it exceeds none."""
    measure, figures = verdict.worse_by, verdict.figures
    if figures is None:
        return ""
    if measure in LATENCY:
        text = f"over {100 * limits.latency:g} % slower"
        new_s, old_s = (each.quantile_s(int(measure[1:]) / 100) for each in (sums.new, sums.old))
        # Routes are compared one by one, so the coarse figures of all calls may not show it.
        if _rounded_ms(new_s) <= _rounded_ms(old_s) * (1 + limits.latency):
            return f"{text} at {measure}"
        return f"{text} ({measure} {milliseconds(new_s)}, others {milliseconds(old_s)})"
    name = "errors" if measure == "errors" else "4xx responses"
    if figures.new < sums.all_errors().new:
        name += f" in the last {figures.new:,} calls"
    old_share = figures.old_hits / figures.old if figures.old else 0.0
    return (
        f"{percent(figures.new_share)} {name}, others {percent(old_share)} "
        f"(limit: {100 * limits.errors:g} % more)"
    )
