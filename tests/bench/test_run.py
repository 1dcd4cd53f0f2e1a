"""Whole runs of `make bench`."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.earlier import Earlier
from bench.report import Report
from bench.scenarios import rates
from tests.bench.conftest import program
from tests.released.versions import LATEST
from tests.support.tools import find

ROOT = Path(__file__).parents[2]


@pytest.fixture
def data(tmp_path: Path) -> Iterator[Path]:
    """Where clusters keep their files: nothing is left there."""
    made = tmp_path / "data"
    made.mkdir()
    yield made
    assert list(made.iterdir()) == []


def _bench(*arguments: str, **environment: str) -> tuple[int, str, str]:
    done = CliRunner().invoke(main, arguments, env=environment, catch_exceptions=False)
    return done.exit_code, done.stdout, done.stderr


@pytest.mark.short
def test_both_systems_are_measured_in_one_run(tmp_path: Path, data: Path, standin: Path) -> None:
    """With a Consul, a row has the samples of both, and the table names it."""
    file = tmp_path / "figures.json"
    code, out, err = _bench(
        "--quick", "--only", "heartbeats", "--markdown",
        "--consul", str(standin), "--json", str(file), "--dir", str(data),
    )  # fmt: skip
    assert code == 0, err
    report = msgspec.json.decode(file.read_bytes(), type=Report)
    (row,) = report.rows
    assert report.consul == "Consul v1.8.0-standin"
    assert row.consul_note, "how long Consul's answers took"
    assert row.samples[0] > 0
    assert row.consul_samples[0] > 0
    assert row.ratio == row.samples[0] / row.consul_samples[0]
    assert out.count("TTL heartbeats") == 1
    again = [sys.executable, "-m", "bench", "--from", file, "--markdown"]
    assert subprocess.check_output(again, cwd=ROOT, text=True) == out


def test_an_earlier_commit_is_measured_in_turn(tmp_path: Path, data: Path) -> None:
    LATEST.sources()  # skips the test without the git history
    file = tmp_path / "figures.json"
    code, out, err = _bench(
        "--quick", "--only", "heartbeats", "--markdown",
        "--against", LATEST.commit, "--json", str(file), "--dir", str(data),
    )  # fmt: skip
    assert code == 0, err
    (row,) = msgspec.json.decode(file.read_bytes(), type=Report).rows
    assert row.consul_samples == []
    assert f"earlier: commit {LATEST.commit}" in out
    assert f"| more | {row.samples[0] / row.earlier_samples[0] - 1:+.1%} |" in out


def test_an_earlier_commit_runs_its_own_sources() -> None:
    """Neither the working directory nor the installed packages come first."""
    tree = LATEST.sources()
    python = Earlier(LATEST.commit, tree).python
    code = "import raftreg, raftreg_agent, raftreg_cli as c; print(*raftreg.__path__, *c.__path__)"
    paths = subprocess.check_output([*python, "-c", code], cwd=ROOT, text=True).split()
    assert paths == [str(tree / "raftreg"), str(tree / "cli" / "raftreg_cli")]


def test_missing_peers_are_left_out(tmp_path: Path) -> None:
    """The run continues, and its output says so."""
    none = tmp_path / "none"
    code, out, err = _bench(
        "--quick", "--only=disk", f"--consul={none}", f"--etcd={none}", f"--dir={tmp_path}"
    )
    assert code == 0, err
    assert err.count("is not an executable file, so it is left out") == 2
    assert "Consul: none, etcd: none" in out
    assert "append and fdatasync" in out


def test_an_earlier_commit_is_measured_beside_the_peers(
    tmp_path: Path, data: Path, standin: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    LATEST.sources()  # skips the test without the git history
    monkeypatch.setattr(rates, "PUTS", rates.PUTS[1:2])
    file = tmp_path / "figures.json"
    code, _, err = _bench(
        "--quick", "--only", "puts", "--against", LATEST.commit, "--peers",
        "--consul", str(standin), "--etcd", find("etcd"), "--json", str(file), "--dir", str(data),
    )  # fmt: skip
    assert code == 0, err
    (row,) = msgspec.json.decode(file.read_bytes(), type=Report).rows
    for samples in (row.samples, row.earlier_samples, row.consul_samples, row.etcd_samples):
        assert samples[0] > 0


def test_a_consul_that_ends_at_once_is_an_error(tmp_path: Path, data: Path) -> None:
    """The error contains the last line of its log."""
    text = """
import sys
if "version" in sys.argv:
    print("Consul v1.8.0")
else:
    sys.exit("==> system allows a max of 20000 file descriptors")
"""
    ends = program(tmp_path / "ends", text)
    code, _, err = _bench(
        "--quick", "--only", "heartbeats", "--consul", str(ends), "--dir", str(data)
    )
    assert code == 0, "raftreg is measured all the same"
    reason = "==> system allows a max of 20000 file descriptors"
    assert re.search(rf"server-\d ended with exit code 1: {reason}", err)


def test_generator_is_measured_alone() -> None:
    """The ceiling over all rates is a row of its own."""
    code, out, err = _bench("--quick", "--only", "generator", "--markdown")
    assert code == 0, err
    assert "| the generator alone, HTTP |" in out
    assert "| the generator alone, DNS |" in out


@pytest.mark.parametrize(
    "arguments",
    [
        ("--only", "nothing"),
        ("--from", "/nowhere"),
        ("--against", "no-such-commit"),
        ("--keep-rows",),
    ],
)
def test_wrong_arguments_are_refused(arguments: tuple[str, ...]) -> None:
    """A slip measures nothing."""
    code, _, err = _bench(*arguments)
    assert code == 2
    assert "Error" in err


def test_sidecar_is_measured_beside_installed_proxies(tmp_path: Path, data: Path) -> None:
    """Proxies that are not installed are left out with a message."""
    code, out, err = _bench(
        "--quick", "--only", "mesh-proxy", "--markdown", "--dir", str(data), PATH=str(tmp_path)
    )
    assert code == 0, err
    assert "nginx is not installed here, so it is left out" in err
    for what in ("1 KiB responses, 64 connections", "latency added at 200 requests/s"):
        assert f"| {what}, raftreg |" in out


def test_the_edge_is_measured_beside_a_sidecar_and_websockets(data: Path) -> None:
    code, out, err = _bench("--quick", "--only", "mesh-edge", "--markdown", "--dir", str(data))
    assert code == 0, err
    for what in ("edge to sidecar", "edge beside 100 open WebSockets"):
        assert f"| CPU time for a customer's request, {what} |" in out


def test_the_footprint_has_ratios_and_a_table_of_idle_processes(data: Path) -> None:
    code, out, err = _bench("--quick", "--only", "footprint", "--markdown", "--dir", str(data))
    assert code == 0, err
    assert out.count(", to `import aiohttp.web` |") == 4
    for process in ("agent, 200 checks", "follower", "raftreg run", "sidecar"):
        assert f"| {process} |" in out


def test_changes_reach_callers(data: Path) -> None:
    """A split, an instance that comes and one that dies are felt through a sidecar, in figures."""
    code, out, err = _bench("--quick", "--only", "mesh-change", "--markdown", "--dir", str(data))
    assert code == 0, err
    assert "| split written to the first response of the other version |" in out
    assert "calls that failed |" in out


def test_the_list_of_problems_is_measured(data: Path) -> None:
    code, out, err = _bench("--quick", "--only", "problems", "--markdown", "--dir", str(data))
    assert code == 0, err
    assert out.count("| problems: ") == 5


def test_the_history_is_measured(data: Path) -> None:
    code, out, err = _bench("--quick", "--only", "history", "--markdown", "--dir", str(data))
    assert code == 0, err
    assert out.count("| history: ") == 6


def test_plans_of_configuration_files_are_measured(data: Path) -> None:
    code, out, err = _bench("--quick", "--only", "config-files", "--markdown", "--dir", str(data))
    assert code == 0, err
    assert out.count("| config files: plan of ") == 8
    assert "| config files: elections |" in out


def test_every_input_of_holds_gets_its_status(tmp_path: Path, data: Path) -> None:
    """A mistake in an input would give a cheap refusal, and hide what its route costs."""
    file = tmp_path / "figures.json"
    code, out, err = _bench(
        "--quick", "--only", "holds", "--markdown", "--json", str(file), "--dir", str(data)
    )
    assert code == 0, err
    rows = {row.name: row for row in msgspec.json.decode(file.read_bytes(), type=Report).rows}
    assert rows["small size: inputs with an unexpected status"].samples == [0], err
    assert rows["small size: inputs that broke the cluster"].samples == [0], err
    assert rows["small size: longest hold of a request"].median > 0
    assert "| agent: GET /v1/agent/self | 200 |" in out


def test_every_operation_succeeds(tmp_path: Path, data: Path) -> None:
    file = tmp_path / "figures.json"
    code, _, err = _bench(
        "--quick",
        "--only=operations",
        f"--consul={data / 'none'}",
        f"--json={file}",
        f"--dir={data}",
    )
    assert code == 0, err
    first, *_ = msgspec.json.decode(file.read_bytes(), type=Report).rows
    assert [(cells[0], cells[-1]) for cells in first.details.rows if cells[-1]] == []
    assert all(cells[3] for cells in first.details.rows)


def test_a_busy_host_is_flooded_by_each_transport(tmp_path: Path, data: Path) -> None:
    file = tmp_path / "figures.json"
    code, _, err = _bench(
        "--quick",
        "--only",
        "busy-host",
        "--route=DNS",
        "--route=xDS",
        f"--json={file}",
        f"--dir={data}",
    )
    assert code == 0, err
    *floods, _, failed, erred = msgspec.json.decode(file.read_bytes(), type=Report).rows
    assert len(floods) == 3
    assert [row.name for row in floods if re.search(r"40[035]:", row.note)] == []
    assert (failed.note, erred.note) == ("", "")
