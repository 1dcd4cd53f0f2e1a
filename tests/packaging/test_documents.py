"""The index of the manual, and the messages that it quotes."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_the_index_leads_to_every_page() -> None:
    """docs/README.md, by which a reader finds the page for a task."""
    index = (ROOT / "docs" / "README.md").read_text()
    docs = ROOT / "docs"
    for page in {*docs.glob("**/*.md")} - {*docs.glob("adr/*"), docs / "README.md"}:
        assert f"]({page.relative_to(docs)}" in index, page


def test_the_manual_stays_short() -> None:
    """Words are counted as by `wc -w`. A new page must replace words, or generate its own."""
    pages = (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("deploy/**/*.md"))
    by_hand = [
        text for page in pages if not (text := page.read_text()).startswith("<!-- Generated")
    ]
    assert sum(len(text.split()) for text in by_hand) <= 100_000


def test_troubleshooting_quotes_real_messages() -> None:
    """The source has each message of a table's first column, where `…` stands for a value."""
    files = (file for top in ("raftreg", "agent", "cli") for file in (ROOT / top).rglob("*.py"))
    source = re.sub(r'"\n +f?"', "", "".join(file.read_text() for file in files))
    source = re.sub(r"\{[^{}\n]+\}", "…", source)
    page = (ROOT / "docs/operations/troubleshooting.md").read_text()
    quoted = re.findall(r"`(.+?)`", "".join(re.findall(r"^\| [^|]+", page, re.MULTILINE)))
    assert quoted
    assert [message for message in quoted if message not in source] == []
