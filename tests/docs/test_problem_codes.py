"""The reference has exactly the codes of problems that the source has."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
MADE = re.compile(r'(?:\b[Pp]roblem\(|problems\.set\(|_PROBLEM: Final =)\s*"([a-z_]+)"')


def test_each_code_is_explained_and_exists():
    files = (path for top in ("raftreg", "agent", "cli") for path in (ROOT / top).rglob("*.py"))
    source = "".join(path.read_text("utf-8") for path in files)
    cells = re.findall(
        r"(?m)^\| (`.*?) \|", (ROOT / "docs/reference/problems.md").read_text("utf-8")
    )
    explained = set(re.findall(r"`(\w+)`", " ".join(cells)))
    assert set(MADE.findall(source)) - explained == set()
    assert {code for code in explained if f'"{code}"' not in source} == set()
