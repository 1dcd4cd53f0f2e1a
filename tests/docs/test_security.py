"""Each row of the threat model in docs/operations/security.md names tests, and they exist."""

import re

from tests.support.wheel import ROOT


def table(heading: str) -> dict[str, str]:
    """Return the last cell of each row of a section's table, by its first cell."""
    page = (ROOT / "docs/operations/security.md").read_text()
    section = page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")]
    return {cells[0]: cells[-1] for cells in rows[1:]}


def test_each_row_of_the_threat_model_names_tests_that_exist() -> None:
    """A test that is renamed or deleted has to be replaced on the page."""
    tests = table("Tests")
    assert list(tests) == list(table("Who can do what")) != []
    for who, cell in tests.items():
        named = re.findall(r"`([^`]+)`", cell)
        assert named, who
        for each in named:
            path, _, name = each.partition("::")
            source = (ROOT / path).read_text()
            assert (f"def {name}(" if name else "def test_") in source, each
