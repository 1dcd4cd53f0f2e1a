"""The commands of the documents work as written, from the installed wheel."""

import sys
from pathlib import Path

import pytest

from tests.docs.page import not_run, steps
from tests.docs.terminal import terminal
from tests.support import wheel
from tests.support.tools import find

#: Every page with a `console` block for one host is run; `tests/docs/page.py` describes the form.
PAGES = [
    page
    for pattern in ("*.md", "docs/**/*.md", "deploy/**/*.md")
    for page in sorted(wheel.ROOT.glob(pattern))
    if "\n```console\n$ " in page.read_text()
]
#: One step may wait for six processes to start, and each failed attempt of it takes 10 s.
STEP_LIMIT_S = 120.0


@pytest.mark.timeout(600)  # the start page starts a cluster, and waits for two elections
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(wheel.ROOT)))
async def test_a_page_runs_from_top_to_bottom(page, installed, tmp_path):
    find("curl"), find("dig")
    async with terminal(tmp_path, installed, STEP_LIMIT_S) as reader:
        source = await reader.ask("python3 -c 'import raftreg; print(raftreg.__file__)'")
        assert Path(source).is_relative_to(installed.parent)
        for step in steps(page.read_text()):
            await reader.follow(step)


@pytest.mark.parametrize(
    "name",
    [
        "README.md",
        "docs/start.md",
        *(f"docs/guides/{guide}.md" for guide in ("services", "dns", "keys", "locks", "mesh")),
    ],
)
def test_only_the_installation_of_a_first_page_is_not_run(name):
    page = wheel.ROOT / name
    assert page in PAGES
    assert [line for line in not_run(page.read_text()) if not line.startswith("make ")] == []


@pytest.mark.parametrize(
    ("block", "error"),
    [
        ("$ echo critical\npassing\n", "printed:\ncritical"),
        ("$ false | cat\n", "exit code 1"),
        ("$ test -t 0 || test -t 2\n", "exit code 1"),  # as in a script, no command can ask
        ("$ true  # exit code 4\n", "exit code 0"),
        ("$ unshare --no-such-option bash\n", "bash failed"),
        ("$ unshare --net bash\n$ false | cat\n", "exit code 1"),
        ("$ sleep 100 &\nready\n", "not within"),
        ("$ true  # keeps running\n$ wait\n", "line 2 has ended"),
        ("$ sleep 100  # keeps running\nready\n", "not within"),
    ],
)
async def test_a_page_that_is_wrong_fails(block, error, tmp_path):
    async def follow_all(reader):
        for step in steps(f"```console\n{block}```\n"):
            await reader.follow(step)

    limit_s = 0.5 if "sleep" in block else 40.0
    async with terminal(tmp_path, Path(sys.executable).parent, limit_s) as reader:
        with pytest.raises(AssertionError, match=error):
            await follow_all(reader)
