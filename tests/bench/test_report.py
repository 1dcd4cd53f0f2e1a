import io
import re
import shutil
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from rich.console import Console

from bench.__main__ import main
from bench.report import Goal, Report, Row, Times, markdown, show
from bench.summary import BESIDE_CONSUL, BESIDE_PROXIES, summary


def _row(**fields: Any) -> Row:
    return Row(**({"name": "gets", "unit": "/s", "samples": [90.0, 100.0, 110.0]} | fields))


def _report(*rows: Row) -> Report:
    return Report(machine={"cores": "2"}, load_before=0.5, load_after=1.0, rows=list(rows))


@pytest.mark.parametrize(
    ("fields", "ratio", "reached"),
    [
        ({"more_is_better": True, "consul_samples": [50.0], "goal": Times(2)}, 2.0, True),
        ({"more_is_better": True, "consul_samples": [50.0], "goal": Times(2.1)}, 2.0, False),
        ({"consul_samples": [300.0, 400.0, 500.0]}, 4.0, None),
        ({"goal": Times(2)}, None, None),
        ({"goal": Goal(100.0)}, None, True),
        ({"goal": Goal(100.0, worst=105.0)}, None, False),
        ({"more_is_better": True, "goal": Goal(101.0)}, None, False),
        ({"samples": [0.0], "consul_samples": [5.0]}, None, None),
    ],
)
def test_rows_are_judged(fields: dict[str, Any], ratio: float | None, reached: bool | None) -> None:
    """A ratio above 1 is always better."""
    row = _row(**fields)
    assert row.ratio == ratio
    assert row.reached is reached


def test_markdown_is_a_table() -> None:
    """All rows have the same number of cells. Goals are left out."""
    report = _report(
        _row(more_is_better=True, consul_samples=[500.0], goal=Times(2), note="a|b"),
        _row(
            name="told",
            unit="ms",
            consul_samples=[250.0],
            others=0.25,
            load_average=1.5,
        ),
    )
    lines = [line for line in markdown(report).splitlines() if line.startswith("|")]
    cells = [line.replace("\\|", "/").count("|") for line in lines]
    assert cells == [cells[0]] * 4
    assert "| 500 | 0.2 |" in lines[2]
    assert "2 x Consul" not in lines[2]
    assert "| 250 |" in lines[3]
    assert "1.5, 25%" in lines[3]


def test_terminal_table_shows_names_as_they_are() -> None:
    """Brackets in a note are no markup."""
    out = io.StringIO()
    show(_report(_row(note="[bold]x[/nonsense]")), Console(file=out, width=200))
    assert "[bold]x[/nonsense]" in out.getvalue()


def test_report_can_be_read_from_its_file() -> None:
    """A report written with --json can be printed later."""
    report = _report(_row(goal=Times(2)), _row(goal=Goal(1.0, worst=2.0), etcd_samples=[1.0]))
    assert msgspec.json.decode(msgspec.json.encode(report), type=Report) == report


ROOT = Path(__file__).parents[2]


def test_the_summary_has_the_medians_beside_those_of_the_peers() -> None:
    dns = _row(name="DNS A, 10 instances, agent", consul_samples=[7.0], etcd_samples=[8.0])
    proxies = [_row(name=f"{start}nginx 1.22") for start in BESIDE_PROXIES.values()]
    lines = summary(_report(dns, _row(), *proxies)).splitlines()
    assert lines[2:4] == [
        "| DNS lookup of 10 instances, at an agent | 100/s | 7.00/s | 8.00/s |",
        "",
    ]
    assert lines[-1] == "| nginx 1.22 | 100 | 100 | 100 |"


def test_the_summary_names_rows_of_the_full_table() -> None:
    full = (ROOT / "bench/results.md").read_text()
    assert [name for name in BESIDE_CONSUL.values() if f"\n| {name} |" not in full] == []


def test_results_of_several_runs_get_into_the_documents(tmp_path: Path) -> None:
    """The later of two rows with one name counts. A document without a section is refused."""
    name = "DNS A, 10 instances, agent"
    arguments = []
    for at, rows in enumerate([(_row(name=name), _row()), (_row(name=name, samples=[777.0]),)]):
        (tmp_path / f"{at}.json").write_bytes(msgspec.json.encode(_report(*rows)))
        arguments += ["--from", str(tmp_path / f"{at}.json")]
    full = shutil.copy(ROOT / "bench/results.md", tmp_path)
    short = shutil.copy(ROOT / "docs/internals/performance.md", tmp_path)
    done = CliRunner().invoke(main, [*arguments, "--into", full, "--summary-into", short])
    assert done.exit_code == 0, done.output
    assert f"| {name} | 777 |" in Path(full).read_text()
    assert "| gets | 100 |" in Path(full).read_text()
    assert "at an agent | 777/s |" in Path(short).read_text()
    assert CliRunner().invoke(main, [*arguments, "--into", short]).exit_code == 2


def test_a_part_of_the_results_keeps_the_other_rows(tmp_path: Path) -> None:
    """Each row stays below the description of its own run. The earlier commit is left out."""
    dns, puts = "DNS A, 10 instances, agent", "KV puts of 200 B, 64 connections"
    full, short, file = tmp_path / "full.md", tmp_path / "short.md", tmp_path / "run.json"
    full.write_text("<!-- bench -->\n<!-- /bench -->\n")
    short.write_text("<!-- bench:summary -->\n<!-- /bench:summary -->\n")

    def write(cores: str, *rows: Row) -> str:
        run = {"machine": {"cores": cores}, "consul": "Consul v1", "earlier": "commit 0"}
        file.write_bytes(msgspec.json.encode(msgspec.structs.replace(_report(*rows), **run)))
        arguments = [f"--from={file}", f"--into={full}", f"--summary-into={short}", "--keep-rows"]
        done = CliRunner().invoke(main, arguments)
        assert done.exit_code == 0, done.output
        return full.read_text()

    write("2", _row(name=dns, consul_samples=[1234.0], note="a|b"), _row(name=puts))
    write("4", _row(name=puts, samples=[555.0]))
    text = write("8", _row(name=puts, samples=[777.0], etcd_samples=[9.0], earlier_samples=[1.0]))
    assert re.findall(r"^(cores \d|\| [DK].*?\| \d+)", text, re.MULTILINE) == [
        *("cores 8", f"| {puts} | 777"),
        *("cores 2", f"| {dns} | 100"),
    ]
    assert "earlier" not in text
    assert "at an agent | 100/s | 1,234/s |  |" in short.read_text()
    assert "64 connections | 777/s |  | 9.00/s |" in short.read_text()


def test_an_earlier_commit_and_the_peers_share_a_table() -> None:
    row = _row(earlier_samples=[200.0], consul_samples=[300.0], etcd_samples=[50.0], etcd_note="x")
    report = msgspec.structs.replace(_report(row), earlier="0.1", etcd="etcd 3.4")
    head, _, cells = markdown(report).splitlines()[-3:]
    assert "| earlier | times better | Consul | times better | etcd | times better |" in head
    assert cells.endswith("| 200 | 2 | 300 | 3 | 50.0 | 0.5 |  | etcd: x |")


def test_a_change_is_the_median_of_neighbouring_turns() -> None:
    """The machine slows down after the second turn; the medians alone would show +110 %."""
    drifting = _row(samples=[11.0, 11.0, 21.0, 22.0, 22.0], earlier_samples=[10, 10, 10, 20, 20])
    signed = _row(name="added", samples=[0.1], earlier_samples=[-0.1])
    report = msgspec.structs.replace(_report(drifting, signed, _row(name="new")), earlier="0.1")
    assert markdown(report).splitlines()[-2:] == [
        "| gets | 21.0 | 10.0 | /s | less | +10.0% | +10.0% to +10.0% |",
        "| added | 0.10 | -0.10 | /s | less |  |  |",
    ]
