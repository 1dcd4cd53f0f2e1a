"""Output folder of a run: everything that `check` and the report need.

    run.json       settings, seed, command, versions, capabilities of the machine (`Run`)
    history.jsonl  every invocation, completion and nemesis event (`jepsen_like.history`)
    nemesis.jsonl  one injected fault per line, with the proof that it took effect (`Injection`)
    logs/HOST.log  output of each process, over all its starts
    results.json   verdict and counts (`Results`); rewritten by `check`
    report.html    the same as a page; rewritten by `check`

Events of the nemesis (process -1) in the history:

    start-<fault>  twice: before the injection (no value), and after it (value: the affected hosts
               and the settings; "error" if it failed)
    stop-<fault>  after healing (value: the proof that the fault took effect)
    phase      value "setup", "load", "heal", "final", "stop": the phase that begins
    ready      value {"after_s": s}: every server answers linearizable reads after the healing
    not-ready  value {"waited_s": s, "missing": [names]}: these servers did not
    busy       value {"waited_s": {host: s}, "of_s": s}: processes wait for a processor
    free       they no longer wait
    liveness   the hosts with an agent that the registry counts as alive (`checkers.liveness`)
    resources  memory, descriptors and disk space of each host (`checkers.resources`)
    died       value {"host": name}: a process ended, and no fault had ended it
    broken     value {"what": where, "error": text}: an error of the harness itself
    interrupted  value {"signal": name}: a signal ended the run early
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from jepsen_like.checkers.verdict import Valid, Verdict

FORM: Final = 1  #: version of run.json, nemesis.jsonl and results.json
_JSON_BYTES_MAX: Final = 64 << 20


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """Settings and circumstances of a run (run.json).

    Attributes:
        workload, nemesis: Names, as on the command line.
        time_limit_s: Length of the load, unless a signal ended the run early.
        rate: Intended operations per second, over all workers.
        concurrency: Number of workers.
        nodes, agents: Number of servers, and of hosts with an agent.
        seed: Random seed of the harness.
        started: UTC, ISO 8601.
        command: The command line that repeats the run.
        plant: Known bug that was switched on, if any.
        environment: "namespaces" (a host each) or "loopback" (an address each).
        hosts: Addresses by name.
        capabilities: By name: "" if the machine has the capability, else the reason why not.
        versions: Versions of raftreg, its Raft library, Python and the kernel.
        options: Arguments of the workload.
        form: Version of the files in this folder.
    """

    workload: str
    nemesis: str
    time_limit_s: float
    rate: float
    concurrency: int
    nodes: int
    agents: int
    seed: int
    started: str
    command: list[str] = []
    plant: str | None = None
    environment: str = msgspec.field(default="", name="ground")
    hosts: dict[str, str] = {}
    capabilities: dict[str, str] = {}
    versions: dict[str, str] = {}
    options: dict[str, Any] = {}
    form: int = FORM


class Injection(msgspec.Struct, frozen=True, kw_only=True):
    """A fault from injection to healing: one line of nemesis.jsonl.

    Attributes:
        number: Position among the injections, from 0.
        fault: Its name.
        start_ns: Begin of the injection, on the clock of the history.
        held_ns: End of the injection.
        heal_ns: Begin of the healing.
        end_ns: End of the healing.
        done: Affected hosts and settings of the fault.
        acted: The fault is proved to have taken effect.
        facts: The proof.
        error: Reason why injection or healing failed.
    """

    number: int
    fault: str
    start_ns: int
    held_ns: int
    heal_ns: int
    end_ns: int
    done: dict[str, Any] = {}
    acted: bool = False
    facts: dict[str, Any] = {}
    error: str | None = None


class FaultCount(msgspec.Struct, frozen=True):
    """Number of injections of a fault, and number of those proved to have taken effect."""

    injected: int
    acted: int


class Results(msgspec.Struct, frozen=True, kw_only=True):
    """Verdict and counts of a run (results.json).

    Attributes:
        valid: FALSE when any verdict is FALSE; else UNKNOWN when any is; else TRUE.
        why: Reason for the verdict, in a sentence.
        verdicts: Of the workload's checker ("register", …), of the processes and their logs
            ("crash"), of recovery ("recovery"), of the agents' leases ("liveness") and of the
            nemesis ("nemesis").
        operations: Invocations of clients.
        acknowledged, failed, unknown: Invocations by outcome; without completion: unknown.
        by_f: The same three counts and "all", for each kind of operation.
        faults: Counts by name of the fault.
        duration_s: From the first event to the last.
        load_s: Length of the phase "load".
        interrupted: A signal ended the run early.
        workload, nemesis, seed: As in run.json, so that this file stands alone.
    """

    valid: Valid
    why: str
    verdicts: list[Verdict]
    operations: int
    acknowledged: int
    failed: int
    unknown: int
    by_f: dict[str, dict[str, int]]
    faults: dict[str, FaultCount]
    duration_s: float
    load_s: float
    interrupted: bool
    workload: str
    nemesis: str
    seed: int
    form: int = FORM


class NoRun(Exception):
    """The folder is not that of a run, or a file in it can't be read; the text names the file."""


class Folder:
    """Paths in the output folder of a run; reads and writes its JSON files.

    Args:
        path: The folder; it need not exist yet.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.run_json = path / "run.json"
        self.history = path / "history.jsonl"
        self.nemesis = path / "nemesis.jsonl"
        self.logs = path / "logs"
        self.results_json = path / "results.json"
        self.report = path / "report.html"

    def make(self) -> None:
        """Create the folder.

        Raises:
            NoRun: It is not empty, or can't be created.
        """
        try:
            self.path.mkdir(parents=True, exist_ok=True)
            if any(self.path.iterdir()):
                raise NoRun(f"{self.path} is not empty: a run never overwrites another")
            self.logs.mkdir()
        except OSError as error:
            raise NoRun(f"{self.path}: {error.strerror}") from error

    def write_run(self, run: Run) -> None:
        """Write run.json."""
        write_json(self.run_json, run)

    def read_run(self) -> Run:
        """Read run.json.

        Raises:
            NoRun: It is missing or damaged.
        """
        return _read(self.run_json, Run)

    def write_results(self, results: Results) -> None:
        """Write results.json."""
        write_json(self.results_json, results)

    def read_results(self) -> Results:
        """Read results.json.

        Raises:
            NoRun: It is missing or damaged.
        """
        return _read(self.results_json, Results)

    def injections(self) -> list[Injection]:
        """Read nemesis.jsonl; omit a last line that is incomplete.

        Raises:
            NoRun: Another line is damaged.
        """
        if not self.nemesis.exists():
            return []
        return list(_injections(self.nemesis))


def _injections(path: Path) -> Iterator[Injection]:
    """Yield the lines of the file.

    An incomplete last line ends it: the harness was stopped there.
    """
    with path.open("rb") as file:
        for number, line in enumerate(file, 1):
            if not line.endswith(b"\n"):
                return
            try:
                yield msgspec.json.decode(line, type=Injection)
            except msgspec.DecodeError as error:
                raise NoRun(f"{path}:{number}: {error}") from error


def write_json(path: Path, value: msgspec.Struct) -> None:
    """Write a value as indented JSON; see `replace_file`."""
    replace_file(path, msgspec.json.format(msgspec.json.encode(value), indent=2) + b"\n")


def replace_file(path: Path, data: bytes) -> None:
    """Write a new file and rename it, so that a reader never sees an incomplete file."""
    new = path.with_name(path.name + ".new")
    new.write_bytes(data)
    new.replace(path)


def _read[T](path: Path, kind: type[T]) -> T:
    """Read a JSON file of limited size. Any fault is a NoRun that names the file."""
    try:
        with path.open("rb") as file:
            data = file.read(_JSON_BYTES_MAX + 1)
    except FileNotFoundError:
        raise NoRun(f"{path}: no such file; is {path.parent} the folder of a run?") from None
    except OSError as error:
        raise NoRun(f"{path}: {error.strerror}") from error
    if len(data) > _JSON_BYTES_MAX:
        raise NoRun(f"{path}: larger than {_JSON_BYTES_MAX >> 20} MiB")
    with contextlib.suppress(RecursionError):
        try:
            return msgspec.json.decode(data, type=kind)
        except msgspec.DecodeError as error:
            raise NoRun(f"{path}: {error}") from error
    raise NoRun(f"{path}: nested too deeply")
