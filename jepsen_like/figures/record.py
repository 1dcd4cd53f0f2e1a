"""Results of a figure, saved after every round so that an interrupted measurement can continue."""

import os
import platform
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, Final

import msgspec

from jepsen_like.folder import write_json

FORM: Final = 1
FILE_BYTES_MAX: Final = 64 << 20
LOSSES_MAX: Final = 1_000


class Round(msgspec.Struct, frozen=True):
    """Result of one round.

    Attributes:
        number: Number of the round, from 1.
        kind: Kind of the round, if there are several.
        values: Measured values; the names contain the units.
        facts: Proof that the fault took effect, and other details.
        losses: Violations, in sentences.
    """

    number: int
    kind: str = ""
    values: dict[str, float] = {}
    facts: dict[str, Any] = {}
    losses: tuple[str, ...] = ()


class Record(msgspec.Struct):
    """Results of a figure, as saved.

    Attributes:
        name: Name of the figure.
        quick: Measured with fewer and smaller rounds.
        wanted: Number of rounds for a complete record.
        command: Command that measures it.
        machine: Machine and versions; see `machine`.
        rounds: Results so far.
        losses: Losses found by the checks at the end of a session.
        sessions: Number of sessions, each with a new cluster.
        load_average: Load average over one minute at the beginning of each session.
        form: Version of this file.
    """

    name: str
    quick: bool
    wanted: int
    command: str
    machine: dict[str, str] = {}
    rounds: list[Round] = []
    losses: list[str] = []
    sessions: int = 0
    load_average: list[float] = []
    form: int = FORM

    @property
    def complete(self) -> bool:
        """True if all rounds were executed."""
        return len(self.rounds) >= self.wanted

    @property
    def all_losses(self) -> list[str]:
        """Losses of all rounds, and of the checks at the end."""
        return [loss for one in self.rounds for loss in one.losses] + self.losses

    def values(self, name: str, kind: str | None = None) -> list[float]:
        """Return one measured value of all rounds, or of the rounds of a kind."""
        return [
            one.values[name]
            for one in self.rounds
            if name in one.values and kind in {None, one.kind}
        ]


class Unreadable(Exception):
    """A record can't be read; the text has the file and the reason."""


def load(path: Path) -> Record | None:
    """Read a record; return None if the file does not exist.

    Raises:
        Unreadable: The file is not a record.
    """
    try:
        if path.stat().st_size > FILE_BYTES_MAX:
            raise Unreadable(f"{path}: larger than {FILE_BYTES_MAX >> 20} MiB")
        return msgspec.json.decode(path.read_bytes(), type=Record)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError, RecursionError) as error:
        raise Unreadable(f"{path}: {error}; remove it to measure anew") from error


def save(record: Record, path: Path) -> None:
    """Write a record; an interruption leaves the former one or this one."""
    path.parent.mkdir(parents=True, exist_ok=True)
    write_json(path, record)


def machine() -> dict[str, str]:
    """Return a description of the machine and the versions, without host names."""
    return {
        "cores": str(os.cpu_count()),
        "system": f"{platform.system()} {platform.release().split('-')[0]}",
        "python": platform.python_version(),
        "raftreg": _version("raftreg"),
        "engine": f"pysyncobj {_version('pysyncobj')}",
    }


def _version(package: str) -> str:
    try:
        return version(package)
    except PackageNotFoundError:
        return "?"
