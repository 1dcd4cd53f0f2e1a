"""The live view of the demo fits a terminal of 100 by 30, and never scrolls."""

import io
import re
import sysconfig
from pathlib import Path

import pytest
from rich.console import Console, Group

from raftreg.client.records import HealthEntry
from raftreg.model import Node, ServiceInstance
from raftreg.runtime.clock import SystemClock
from raftreg_cli.demo import plan as plans
from raftreg_cli.demo.calls import Called, Caller
from raftreg_cli.demo.cluster import Cluster, Process
from raftreg_cli.demo.live import page
from raftreg_cli.demo.probe import View
from raftreg_cli.demo.screen import Screen


def _lines(*, mesh: bool, more: bool, datacenters: bool = False) -> list[str]:
    """Return the page with the longest addresses and error, before any line is wrapped."""
    layout = plans.plan(
        Path("/tmp/raftreg-demo-12345678"),
        plans.BLOCKS[-1],
        65_000,
        mesh=mesh,
        datacenters=datacenters,
    )
    services: dict[str, list[HealthEntry]] = {}
    for host in layout.agents:
        for sample in host.samples:
            id_ = plans.instance_id(host, sample)
            instance = ServiceInstance(node=host.name, id=id_, name=sample.name, port=sample.port)
            node = Node(name=host.name, address=host.address)
            entry = HealthEntry(node=node, service=instance, checks=())
            services.setdefault(sample.name, []).append(entry)
    caller = Caller(layout.agents[0], SystemClock())
    caller.last.append(Called("a long error " * 20, (), 10.0))
    view = View(layout.servers[1].raft, {}, {}, services)
    file = io.StringIO()
    parts = page(Cluster(layout), view, caller if mesh else None, more=more)
    Console(file=file, width=500, force_terminal=False).print(Group(*parts))
    return [line.rstrip() for line in file.getvalue().splitlines()]


@pytest.mark.parametrize("more", [False, True])
@pytest.mark.parametrize(("mesh", "datacenters"), [(False, False), (True, False), (True, True)])
def test_the_page_begins_with_its_address_and_fits(
    mesh: bool, datacenters: bool, more: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(Process, "pid", 4_194_303)
    monkeypatch.setattr(sysconfig, "get_path", lambda _: str(Path.cwd() / ".venv/bin"))
    monkeypatch.chdir(tmp_path)
    lines = _lines(mesh=mesh, more=more, datacenters=datacenters)
    assert len(lines) <= 30
    assert max(map(len, lines)) <= 100
    assert lines[0] == "Open http://127.0.250.11:65000/ui/ in a browser."
    assert lines[1].endswith("'Host: shop.example.com' http://127.0.250.13:64980/") == mesh
    export, *commands = (line for line in lines if line.startswith("  "))
    assert export == '  export RAFTREG_HTTP_ADDR=127.0.250.11:65000 PATH="$PWD"/.venv/bin:"$PATH"'
    assert len(commands) > 3 if more else len(commands) == 3
    assert ("stock dies" if datacenters else "server-2 dies") in commands[2]


def test_only_changed_lines_within_the_terminal_are_written() -> None:
    file = io.StringIO()
    console = Console(file=file, width=10, height=3, force_terminal=True, _environ={})
    screen = Screen(console)

    def drawn(*lines: str) -> list[tuple[str, str]]:
        before = file.tell()
        screen.draw(lines)
        written = file.getvalue()[before:]
        assert "\n" not in written
        return re.findall(r"\x1b\[(\d+);1H(\w*)", written)

    assert drawn("a", "b", "c", "d") == [("1", "a"), ("2", "b"), ("3", "c")]
    assert drawn("a", "x") == [("2", "x"), ("3", "")]
    console.size = (12, 2)
    assert drawn("a", "x") == [("1", "a"), ("2", "x")]
