"""Rules of the project about its own files, kept by tests instead of by memory."""

import ast
import re
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator, Sequence
from graphlib import TopologicalSorter
from pathlib import Path

import grimp

from tests.docs import links

ROOT = Path(__file__).parents[2]
PACKAGES = [ROOT / "raftreg", ROOT / "agent" / "raftreg_agent", ROOT / "cli" / "raftreg_cli"]
SHIPPED = sorted(file for package in PACKAGES for file in package.rglob("*.py"))
HARNESS = sorted((ROOT / "jepsen_like").rglob("*.py"))
TESTS = sorted((ROOT / "tests").rglob("*.py"))
DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("deploy/**/*.md")])
RECORDS = sorted(ROOT.glob("docs/adr/[0-9]*.md"))
TEXTS = [
    *SHIPPED,
    *HARNESS,
    *TESTS,
    *DOCUMENTS,
    *(f for f in ROOT.glob("deploy/**/*") if f.is_file() and f.suffix not in {".md", ".key", ""}),
    ROOT / "Makefile",
    ROOT / "pyproject.toml",
]
#: Code blocks, generated sections and rows of tables.
_NO_PROSE = re.compile(
    r"^ *```.*?^ *```|<!-- ([\w:-]+) -->.*?<!-- /\1 -->|^(?: *\|| {4}).*?$",
    re.MULTILINE | re.DOTALL,
)
#: Modules that run what the bytes say.
UNSAFE = {"pickle", "cPickle", "_pickle", "dill", "cloudpickle", "marshal", "shelve"}
SKIPS = {
    *("pytest.skip", "pytest.xfail", "pytest.importorskip"),
    *("pytest.mark.skip", "pytest.mark.skipif", "pytest.mark.xfail"),
}


def imported(tree: ast.AST) -> Iterator[str]:
    """Every module, and every name taken out of one, that a source file imports."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield node.module
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def test_the_import_rules_hold() -> None:
    """The contracts in pyproject.toml: layers, the pure core, one room that knows the engine."""
    linter = Path(sys.executable).with_name("lint-imports")
    done = subprocess.run(
        [str(linter), "--no-cache"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=110,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_no_modules_import_each_other() -> None:
    """Imports in functions, and those only for types, count too."""
    graph = grimp.build_graph(*(each.name for each in PACKAGES), "jepsen_like", cache_dir=None)
    imports = {each: graph.find_modules_directly_imported_by(each) for each in graph.modules}
    assert len(list(TopologicalSorter(imports).static_order())) > len(SHIPPED)  # names a circle


def offenders(files: Sequence[Path], offends: Callable[[str], object]) -> list[str]:
    """The files whose text breaks a rule, as paths below the project."""
    assert files
    return [str(file.relative_to(ROOT)) for file in files if offends(file.read_text())]


def attributes(source: str) -> set[str]:
    """Every dotted name that a source file uses."""
    nodes = ast.walk(ast.parse(source))
    return {ast.unparse(node) for node in nodes if isinstance(node, ast.Attribute)}


def test_nothing_unpickles() -> None:
    """No shipped module imports a format that runs code when it is read."""

    def unpickles(source: str) -> bool:
        parts = {part for one in imported(ast.parse(source)) for part in one.split(".")}
        return bool(parts & UNSAFE)

    assert offenders([*SHIPPED, *HARNESS], unpickles) == []


def test_tests_are_skipped_in_one_place() -> None:
    """Only `missing` and `unable` skip a test: these skips are counted, and fail in CI."""
    assert offenders(TESTS, lambda text: attributes(text) & SKIPS) == ["tests/support/tools.py"]


def test_programs_that_tests_run_can_be_installed() -> None:
    """`make test-tools` installs each program that a test asks for by `tools.find`."""
    text = "".join(file.read_text() for file in TESTS)
    asked = set(re.findall(r"[^.]\bfind\(\"([\w-]+)\"\)", text)) - {"setpriv"}
    script = (ROOT / "tests" / "install-tools.sh").read_text()
    assert [name for name in sorted(asked) if not re.search(rf"\b{name}\b", script)] == []


def test_no_path_of_somebodys_machine() -> None:
    """Nothing refers to a directory that exists on one developer's machine only."""
    private = re.compile(r"(?<![\w.])/(home|root|work|Users)/\w")
    assert offenders(TEXTS, private.search) == []


def test_links_lead_somewhere() -> None:
    """Each link of a page, message or comment names a file that exists, and one of its headings."""
    folders = ("bench", "deploy", "docs", "jepsen_like")
    files = {
        *TEXTS,
        *ROOT.glob("tests/**/*.md"),
        *(file for folder in (*PACKAGES, *folders) for file in (ROOT / folder).rglob("*")),
    } - {ROOT / "tests/packaging/test_links.py"}  # its links are broken on purpose
    texts = [file for file in sorted(files) if file.is_file() and file.suffix != ".pyc"]
    assert links.broken(ROOT, texts) == []


def test_prose_is_wrapped() -> None:
    """Long lines make diffs unreadable. Tables, code and single links can't be wrapped."""
    long = [
        f"{file.relative_to(ROOT)}: {line[:40]}"
        for file in DOCUMENTS
        for line in _NO_PROSE.sub("", file.read_text()).splitlines()
        if len(line) > 120 and " " in re.sub(r"`.*?`|\[.*?\]\(.*?\)", "", line).strip()
    ]
    assert long == []


def test_code_that_documents_name_exists() -> None:
    """`file.py` exists, and so does the class, method or function in `file.py::Name.method`."""
    gone = []
    for document in DOCUMENTS:
        text = document.read_text()
        for path, name in re.findall(
            r"`((?:raftreg|agent|cli|jepsen_like)/[\w/]+\.py)(?:::([\w.]+))?`", text
        ):
            file = ROOT / path
            if not file.exists() or (name and name not in defined(file.read_text())):
                gone.append(f"{document.name}: {path}::{name}")
    assert gone == []


def defined(source: str) -> set[str]:
    """Return the names of functions and classes, and of methods as `Class.method`."""
    kinds = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
    top = [node for node in ast.parse(source).body if isinstance(node, kinds)]
    methods = {
        f"{node.name}.{below.name}"
        for node in top
        if isinstance(node, ast.ClassDef)
        for below in node.body
        if isinstance(below, kinds)
    }
    return methods | {node.name for node in top}


def test_decisions_have_one_form_and_are_listed() -> None:
    """Each record has a number of its own, the usual sections, and its title in the index."""
    index = (ROOT / "docs/adr/README.md").read_text()
    assert len({record.name[:4] for record in RECORDS}) == len(RECORDS)
    for record in RECORDS:
        text = record.read_text()
        title = text.partition("\n")[0].removeprefix("# ")
        assert title.startswith(f"{int(record.name[:4])}. ")
        assert f"[{title}]({record.name})" in index
        sections = re.findall(r"^## (?!Alternatives)(.+)", text, re.MULTILINE)
        assert sections == ["Problem", "Decision", "Price"], record.name


def test_decisions_that_are_named_exist() -> None:
    """The numbers of records have gaps, so a mention by number can lead nowhere."""
    numbers = {int(record.name[:4]) for record in RECORDS}
    gone = [
        f"{file.relative_to(ROOT)}: {number}"
        for file in TEXTS
        for number in re.findall(r"\bADR\s+(\d+)", file.read_text())
        if int(number) not in numbers
    ]
    assert gone == []


def test_the_changelog_knows_the_version() -> None:
    """The version in pyproject.toml has its section in the change log."""
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert f"\n## {version}" in (ROOT / "CHANGELOG.md").read_text()


def test_documented_make_targets_exist() -> None:
    """Every `make …` that a document tells to run is a target."""
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    told = {
        target
        for file in DOCUMENTS
        for target in re.findall(
            r"(?:`|^ {4}|^)make ([a-z-]+)(?=`| +#| [A-Z]+=|$)", file.read_text(), re.MULTILINE
        )
    }
    assert told <= targets
