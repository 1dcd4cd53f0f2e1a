"""Figures of a rollout as text. Pure."""

from __future__ import annotations

from raftreg.mesh.rollout.verdict import StepSums


def percent(share: float) -> str:
    """Format a share from 0 to 1 with two significant digits."""
    return f"{float(f'{100 * share:.2g}'):g} %"


def milliseconds(duration_s: float) -> str:
    """Format a duration with two significant digits."""
    return f"{float(f'{1000 * duration_s:.2g}'):g} ms"


def described_difference(sums: StepSums, measure: str) -> str:
    """Describe how the versions differ in a measure of `StepSums`."""
    if measure in ("p50", "p90"):
        share = int(measure[1:]) / 100
        new, old = (milliseconds(each.quantile_s(share)) for each in (sums.new, sums.old))
        return f"{measure} {new}, others {old}"
    errors = sums.all_errors() if measure == "errors" else sums.client_errors
    name = "errors" if measure == "errors" else "4xx responses"
    old_share = errors.old_hits / errors.old if errors.old else 0.0
    return f"{percent(errors.new_share)} {name}, others {percent(old_share)}"
