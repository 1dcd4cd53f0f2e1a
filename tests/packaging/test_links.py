"""The check of links, which `test_tree.py` applies to the project, finds each form of a link."""

from pathlib import Path

import pytest

from tests.docs import links


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("docs/other.md", "[space](disk.md#free-space)"),
        ("docs/other.md", "[space]: disk.md#free-space"),
        ("docs/other.md", "See `docs/disk.md#free-space`."),
        ("a.py", '"""See docs/disk.md#free-space."""'),
        ("a.py", 'x = 1  # see docs/disk.md,\n# "Free space"'),
        ("a.py", 'fail(f"{x}: see docs/"\n  "disk.md#free-space")'),
        ("a.py", 'fail("see \\"Free "\n  "space\\" in docs/disk.md")'),
        ("a.py", 'PAGE = "docs/disk.md"\nfail(PAGE + "#free-space")'),
        ("a.py", 'import pages\nfail(f"see {pages.DISK}#free-space")'),
        ("app.js", 'hint("See docs/disk.md#free-space")'),
        ("alerts.yml", "runbook_url: docs/disk.md#free-space"),
        ("a.service", '# See "Free space" of\n# docs/disk.md.'),
    ],
)
def test_a_link_needs_its_heading_and_its_page(tmp_path: Path, name: str, text: str) -> None:
    page, file, constants = tmp_path / "docs/disk.md", tmp_path / name, tmp_path / "pages.py"
    page.parent.mkdir()
    file.write_text(text)
    constants.write_text('DISK: Final = "docs/disk.md"')
    report = f"{name}: docs/disk.md#free-space"

    page.write_text("## Free space\n")
    assert links.broken(tmp_path, [file, constants]) == []
    page.write_text('## Room\n<a id="free-space"></a>\n```sh\n# Free space\n```\n')
    assert links.broken(tmp_path, [file, constants]) == [report]
    page.unlink()
    assert report in links.broken(tmp_path, [file, constants])


def test_records_are_found_by_number_and_urls_are_ignored(tmp_path: Path) -> None:
    record = tmp_path / "docs/adr/0001-raft.md"
    record.parent.mkdir(parents=True)
    record.write_text("docs/adr/0001, docs/adr/0002, [other](https://example.org/docs/a.md)")
    assert links.broken(tmp_path, [record]) == ["docs/adr/0001-raft.md: docs/adr/0002"]
