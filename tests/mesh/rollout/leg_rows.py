"""Rows of reports for tests of rollouts."""

import math
from statistics import NormalDist

from msgspec.structs import replace

from raftreg.mesh.histogram import Histogram
from raftreg.mesh.rollout.legs import Leg, LegRow


def leg_row(leg, calls, *, bad=0, refused=0, client_errors=0, duration_s=0.01, **names):
    """Return a row whose successful calls all take the same time."""
    latency = Histogram()
    if timed := calls - bad - client_errors:
        latency.observe(duration_s, timed)
    return LegRow(
        **({"caller": "web", "service": "api", "route": "/"} | names),
        leg=leg,
        calls=calls,
        bad=bad,
        refused=refused,
        client_errors=client_errors,
        latency=latency.to_wire(),
    )


def spread(leg, median_s, calls=200, **names):
    """Return a row of successful calls with log-normal durations."""
    latency, logs = Histogram(), NormalDist(math.log(median_s), 0.3)
    for at in range(calls):
        latency.observe(math.exp(logs.inv_cdf((at + 0.5) / calls)))
    return replace(leg_row(leg, calls, **names), latency=latency.to_wire())


def old(calls, **given):
    return leg_row(Leg.OLD, calls, **given)


def new(calls, **given):
    return leg_row(Leg.NEW, calls, **given)
