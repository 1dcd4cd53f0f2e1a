from pathlib import Path

import pytest

from bench import consul
from bench.failure import BenchFailure
from tests.bench.conftest import program


def test_binary_is_found_by_its_version(standin: Path) -> None:
    """The table names the version that was measured."""
    assert consul.find(standin).name == "Consul v1.8.0-standin"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("print('etcd 3.5')", "is not Consul"),
        ("raise SystemExit(3)", "exit status 3"),
        ("", "is not Consul"),
    ],
)
def test_other_programs_are_refused(tmp_path: Path, text: str, said: str) -> None:
    """A wrong path is an error before any cluster starts."""
    with pytest.raises(BenchFailure, match=said):
        consul.find(program(tmp_path / "other", text))


def test_missing_binaries_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A given path must be an executable file. Without one, Consul must be on the search path."""
    plain = tmp_path / "plain"
    plain.write_text("", encoding="utf-8")
    for path in (tmp_path / "none", plain, tmp_path):
        with pytest.raises(BenchFailure, match="is not an executable file"):
            consul.find(path)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(BenchFailure, match="Consul is not installed"):
        consul.find(None)


def test_connections_follow_the_limit_of_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Consul does not start when connections alone could use up its file descriptors."""
    monkeypatch.setattr(consul, "descriptor_limit", lambda: 20_000)
    assert consul.connections_max() < 20_000 - 20
    monkeypatch.setattr(consul, "descriptor_limit", lambda: 262_144)
    assert consul.connections_max() == consul.CONNECTIONS_MAX
