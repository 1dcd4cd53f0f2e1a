"""Fixtures for the tests of the benchmarks."""

import sys
from pathlib import Path

import pytest

STANDIN = Path(__file__).parent / "standin.py"


@pytest.fixture
def standin(tmp_path: Path) -> Path:
    """Create an executable that behaves like Consul's, as far as the benchmarks need it."""
    return program(
        tmp_path / "consul",
        f'import runpy\nrunpy.run_path({str(STANDIN)!r}, run_name="__main__")\n',
    )


def program(path: Path, text: str) -> Path:
    """Write an executable Python program."""
    path.write_text(f"#!{sys.executable}\n{text}", encoding="utf-8")
    path.chmod(0o755)
    return path
