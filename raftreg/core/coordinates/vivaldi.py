"""Network coordinates: estimates of round-trip times between hosts without a direct measurement.

Vivaldi (Dabek, Cox, Kaashoek and Morris, SIGCOMM 2004) models each pair of hosts as a spring whose
rest length is their round-trip time. Each measurement moves a host a little towards the rest
position. Extensions: a height for the latency of the host's own link (section 5.4); an adjustment
learned from the latest measurements (Lee, Zhang, Sahu and Saha, "On Suitability of Euclidean
Embedding of Internet Hosts", 2006); a median filter and gravity (Ledlie, Gardner and Seltzer,
"Network Coordinates in the Wild", NSDI 2007). The constants are those of Serf, so coordinates are
comparable with Consul's.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Sequence
from typing import Final, Protocol

from msgspec.structs import replace

from raftreg.model import Coordinate

DIMENSIONS: Final = 8
ERROR_MAX: Final = 1.5
#: Largest share of the error (paper: c_e) and of the position (c_c) that a measurement changes.
CE: Final = 0.25
CC: Final = 0.25
ADJUSTMENT_WINDOW: Final = 20
HEIGHT_MIN_S: Final = 10e-6
LATENCY_SAMPLES: Final = 3
GRAVITY_RHO_S: Final = 150.0
#: Longer round trips are ignored: they show a stalled host, not the network.
RTT_MAX_S: Final = 10.0
#: Coordinates with a larger value are invalid: a fault or an attack.
PART_MAX_S: Final = 3600.0
#: Number of hosts whose latest measurements are stored.
PEERS_MAX: Final = 1024

_ZERO: Final = 1e-6
_Vec = Sequence[float]


class UniformSource(Protocol):
    """A source of random numbers, such as `random.Random`."""

    def random(self) -> float:
        """Return a number in [0, 1)."""
        ...


def origin() -> Coordinate:
    """Return the coordinate of a host without measurements."""
    return Coordinate(vec=(0.0,) * DIMENSIONS, error=ERROR_MAX, adjustment=0.0, height=HEIGHT_MIN_S)


def is_valid(coordinate: Coordinate) -> bool:
    """Return True if a coordinate has the right dimensions and only finite values in range."""
    if len(coordinate.vec) != DIMENSIONS:
        return False
    if coordinate.height < 0 or coordinate.error < 0:
        return False
    parts = (*coordinate.vec, coordinate.error, coordinate.adjustment, coordinate.height)
    return all(-PART_MAX_S <= part <= PART_MAX_S for part in parts)  # NaN is in no range


def round_trip_s(own: Coordinate, other: Coordinate) -> float:
    """Return the estimated round-trip time between two coordinates, in seconds."""
    raw_s = _raw_distance_s(own, other)
    adjusted_s = raw_s + (own.adjustment + other.adjustment)
    return adjusted_s if adjusted_s > 0 else raw_s


def _raw_distance_s(own: Coordinate, other: Coordinate) -> float:
    """Return the estimate without the adjustments of both hosts."""
    return math.dist(own.vec, other.vec) + (own.height + other.height)


class Position:
    """The coordinate of a host, updated by its measurements.

    Each agent has one and sends its coordinate to the servers.

    Args:
        rng: Chooses a random direction if two hosts have the same position.
        start: Initial coordinate; None for the origin.

    Attributes:
        coordinate: The present coordinate.
    """

    def __init__(self, rng: UniformSource, start: Coordinate | None = None) -> None:
        self.coordinate = start or origin()
        self._rng = rng
        self._offsets: deque[float] = deque([0.0] * ADJUSTMENT_WINDOW, ADJUSTMENT_WINDOW)
        self._samples: OrderedDict[str, deque[float]] = OrderedDict()

    def measured(self, peer: str, other: Coordinate, rtt_s: float) -> bool:
        """Update the coordinate with a measurement.

        Args:
            peer: Name of the other host.
            other: Coordinate that the other host sent with its response.
            rtt_s: Measured round-trip time in seconds.

        Returns:
            False if the measurement is invalid and was ignored.
        """
        if not 0 <= rtt_s <= RTT_MAX_S or not is_valid(other):
            return False
        filtered_s = max(self._filtered_s(peer, rtt_s), _ZERO)
        moved = self._vivaldi_step(self.coordinate, other, filtered_s)
        self._offsets.append(filtered_s - _raw_distance_s(moved, other))
        adjustment = sum(self._offsets) / (2 * ADJUSTMENT_WINDOW)
        moved = self._with_gravity(replace(moved, adjustment=adjustment))
        self.coordinate = moved if is_valid(moved) else origin()
        return True

    def _filtered_s(self, peer: str, rtt_s: float) -> float:
        """Store a round-trip time to a host, and return the median of the latest ones."""
        samples = self._samples.get(peer)
        if samples is None:
            samples = self._samples[peer] = deque(maxlen=LATENCY_SAMPLES)
            if len(self._samples) > PEERS_MAX:
                self._samples.popitem(last=False)
        self._samples.move_to_end(peer)
        samples.append(rtt_s)
        return sorted(samples)[len(samples) // 2]

    def _vivaldi_step(self, own: Coordinate, other: Coordinate, rtt_s: float) -> Coordinate:
        """Move by one step of the spring model.

        The smaller the peer's error is compared with the host's own, the larger the step.
        """
        distance_s = round_trip_s(own, other)
        wrongness = abs(distance_s - rtt_s) / rtt_s
        weight = own.error / max(own.error + other.error, _ZERO)
        error = CE * weight * wrongness + own.error * (1 - CE * weight)
        force_s = CC * weight * (rtt_s - distance_s)
        return replace(self._moved(own, other, force_s), error=min(error, ERROR_MAX))

    def _with_gravity(self, own: Coordinate) -> Coordinate:
        """Apply gravity: a small force towards the origin that prevents a common drift."""
        centre = origin()
        force_s = -((round_trip_s(centre, own) / GRAVITY_RHO_S) ** 2)
        return self._moved(own, centre, force_s)

    def _moved(self, own: Coordinate, other: Coordinate, force_s: float) -> Coordinate:
        """Move away from another coordinate by a force; towards it if the force is negative."""
        apart_s = math.dist(own.vec, other.vec)
        if apart_s > _ZERO:
            direction: _Vec = [(a - b) / apart_s for a, b in zip(own.vec, other.vec, strict=True)]
            height_s = own.height + force_s * (own.height + other.height) / apart_s
        else:
            direction = self._any_direction()
            height_s = own.height
        vec = tuple(a + force_s * step for a, step in zip(own.vec, direction, strict=True))
        return replace(own, vec=vec, height=max(height_s, HEIGHT_MIN_S))

    def _any_direction(self) -> _Vec:
        """Return a random vector of length 1."""
        vec = [self._rng.random() - 0.5 for _ in range(DIMENSIONS)]
        length = math.hypot(*vec)
        if length <= _ZERO:
            return (1.0,) + (0.0,) * (DIMENSIONS - 1)
        return [part / length for part in vec]
