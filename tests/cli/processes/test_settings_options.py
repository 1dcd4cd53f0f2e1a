"""Options of the long-running processes."""

from collections.abc import Callable
from pathlib import Path

import click
from click.testing import CliRunner

from raftreg.config import DevSettings
from raftreg_cli.processes.settings_options import settings_options


def test_a_reload_reads_the_file_again_under_the_same_flags_and_variables(tmp_path: Path) -> None:
    file = tmp_path / "a.toml"
    file.write_text("http_port = 1\ndns_port = 2\nnode = 'a'")
    readers = []

    @click.command()
    @settings_options(DevSettings, reloads=True)
    def command(settings: DevSettings, read_settings: Callable[[], DevSettings]) -> None:
        assert settings == read_settings()
        readers.append(read_settings)

    arguments = ["--config", str(file), "--http-port", "10"]
    CliRunner().invoke(command, arguments, env={"RAFTREG_DNS_PORT": "20"}, catch_exceptions=False)
    file.write_text("http_port = 3\ndns_port = 4\nnode = 'b'")
    again = readers[0]()
    assert (again.http_port, again.dns_port, again.node) == (10, 20, "b")
