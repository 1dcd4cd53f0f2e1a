"""Interface of a figure: rounds of measurements, and a table of the results."""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import ClassVar

import msgspec

from jepsen_like.environment.api import Need
from jepsen_like.figures.record import Record, Round
from jepsen_like.figures.workspace import Workspace

Done = Callable[[Round], None]


class Row(msgspec.Struct, frozen=True):
    """A row of a figure's table.

    Attributes:
        what: What was measured.
        value: The result.
        goal: The goal; "" for none.
        met: True if the goal is met; None without a goal.
    """

    what: str
    value: str
    goal: str = ""
    met: bool | None = None


class Figure(ABC):
    """A figure of docs/internals/resilience.md.

    Class attributes:
        name: Name on the command line and in the document.
        rounds, quick_rounds: Number of rounds.
        needs: Capabilities that the machine must have.
        lasts: Approximate duration of all rounds.
    """

    name: ClassVar[str]
    rounds: ClassVar[int]
    quick_rounds: ClassVar[int]
    needs: ClassVar[frozenset[Need]] = frozenset()
    lasts: ClassVar[str]

    @abstractmethod
    async def measure(self, workspace: Workspace, numbers: Sequence[int], done: Done) -> list[str]:
        """Execute rounds.

        Args:
            workspace: Folders and settings.
            numbers: Numbers of the rounds to execute.
            done: Called with the result of each round.

        Returns:
            Losses found at the end, in sentences, in addition to those of the rounds.

        Raises:
            MeasurementFailed: A round could not be executed.
        """

    @abstractmethod
    def rows(self, record: Record) -> list[Row]:
        """Return the table of the results; the record has at least one round."""

    @abstractmethod
    def line(self, done: Round) -> str:
        """Return a short description of a round for the terminal; "" for none."""


def median(values: Sequence[float]) -> float:
    """Return the median; of two middle values the lower one."""
    return quantile(values, 0.5)


def quantile(values: Sequence[float], share: float) -> float:
    """Return the least value that this share of all values does not exceed (nearest rank)."""
    ordered = sorted(values)
    return ordered[max(math.ceil(share * len(ordered)) - 1, 0)]


def seconds(value: float) -> str:
    """Format a time such as "0.43 s"."""
    return f"{value:.2f} s"


def within(what: str, value: float, goal_s: float) -> Row:
    """Return a row for a time with the goal of at most `goal_s`."""
    return Row(what, seconds(value), f"at most {goal_s:g} s", value <= goal_s)


def none_lost(record: Record, what: str = "acknowledged writes lost") -> Row:
    """Return a row for the number of losses, with the goal 0."""
    lost = len(record.all_losses)
    return Row(what, str(lost), "0", lost == 0)
