"""The index of the manual."""

from __future__ import annotations

from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_the_index_leads_to_every_page() -> None:
    """docs/README.md, by which a reader finds the page for a task."""
    index = (ROOT / "docs" / "README.md").read_text()
    docs = ROOT / "docs"
    for page in {*docs.glob("**/*.md")} - {*docs.glob("adr/*"), docs / "README.md"}:
        assert f"]({page.relative_to(docs)}" in index, page
