"""Elapsed time and CPU time of each folder of tests, against its budget. A plugin of pytest.

`--costs FILE` appends a line of JSON for each test, and `python -m tests.support.costs FILE` prints
the table. A budget is a percentage of the CPU time of `make test`, so it holds on slow and fast
machines. An overrun is reported, and fails nothing.

CPU time includes the programs of a test, unless they both begin and are killed with their PID
namespace within its body.
"""

import contextlib
import os
import sys
import tomllib
from collections import defaultdict
from collections.abc import Generator, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec
import psutil
import pytest

from tests.support.tiers import TIERS, folder_of, tier_of

BUDGETS = Path(__file__).with_name("budgets.toml")
#: Budget of a folder that `BUDGETS` does not list.
DEFAULT_PERCENT = 3


class Cost(msgspec.Struct):
    """The cost of one test, with the fixtures that it has started or ended."""

    test: str
    tier: str
    folder: str
    elapsed_s: float = 0.0
    cpu_s: float = 0.0


class _Recorder:
    """Writer of the costs of this process's tests."""

    def __init__(self, file: Path) -> None:
        self._file = file

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._cost = Cost(item.nodeid, tier_of(item), folder_of(item.path))
        self._cpu_s = _cpu_s(item)
        result = yield
        with self._file.open("ab") as file:
            file.write(msgspec.json.encode(self._cost) + b"\n")
        return result

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        before_s, self._cpu_s = self._cpu_s, _cpu_s(item)
        self._cost.elapsed_s += call.duration
        # The sum falls when a process ends and no parent waits for it.
        self._cost.cpu_s += max(self._cpu_s - before_s, 0)


def _cpu_s(item: pytest.Item) -> float:
    """Return the CPU time of this process, its ended children, and a system test's live ones."""
    total_s = sum(os.times()[:4])
    if item.get_closest_marker("system"):
        for process in psutil.Process().children(recursive=True):
            with contextlib.suppress(psutil.Error):
                total_s += sum(process.cpu_times()[:4])
    return total_s


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option `--costs`."""
    parser.addoption("--costs", type=Path, metavar="FILE", help="append the cost of each test")


def pytest_configure(config: pytest.Config) -> None:
    """Record costs if the option is given."""
    if file := config.getoption("costs"):
        config.pluginmanager.register(_Recorder(file.absolute()))


def table(costs: Sequence[Cost], budgets: Mapping[str, Mapping[str, int]]) -> Iterator[str]:
    """Yield a line for each folder of each tier. `costs` must include the quick tests."""
    quick_s = sum(cost.cpu_s for cost in costs if cost.tier == "quick")
    groups: dict[tuple[str, str], list[Cost]] = defaultdict(list)
    for cost in sorted(costs, key=lambda cost: (TIERS.index(cost.tier), cost.folder)):
        groups[cost.tier, cost.folder].append(cost)
    yield "tier   folder       tests  elapsed s  CPU s  % of quick  budget"
    for (tier, folder), group in groups.items():
        elapsed_s, cpu_s = sum(each.elapsed_s for each in group), sum(each.cpu_s for each in group)
        percent, budget = 100 * cpu_s / quick_s, budgets[tier].get(folder, DEFAULT_PERCENT)
        line = f"{tier:7}{folder:12}{len(group):6}{elapsed_s:11.0f}{cpu_s:7.0f}"
        line += f"{percent:12.0f}{budget:8}"
        if percent > budget:
            line += f"  OVER BUDGET; costliest: {max(group, key=lambda each: each.cpu_s).test}"
        yield line


if __name__ == "__main__":
    recorded = msgspec.json.Decoder(Cost).decode_lines(Path(sys.argv[1]).read_bytes())
    sys.stdout.writelines(f"{row}\n" for row in table(recorded, tomllib.loads(BUDGETS.read_text())))
