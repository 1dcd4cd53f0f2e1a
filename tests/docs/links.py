"""Finds broken links to the project's documents.

Markdown links are relative to their page. Any file may also name a page by its path from the root
of the project, with a heading in one of these forms:

    docs/concepts.md#health
    docs/concepts.md, "Health"
    "Health" in docs/concepts.md

A decision record may be named by its number alone, as docs/adr/0001.
"""

import ast
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Final

_LINK: Final = re.compile(r"(?:\]\(|^\[[^\]]+\]: +)(?!\w+:)([^)#\s]*)#?([^)\s]*)", re.MULTILINE)
_MENTION: Final = re.compile(
    r'(?:"(?P<before>[A-Z][^"]*)" (?:in|of) )?'
    r"(?<![\w/.-])(?P<path>(?:(?:docs|deploy)/[\w/-]+|[A-Z]+)\.md|docs/adr/\d{4}(?!-))"
    r'(?:#(?P<anchor>[\w-]+)|`?(?:, | \()"(?P<after>[A-Z][^"]*)")?'
)
#: Files without this are not parsed: a page, a record, or an anchor that is added to a constant.
_MAY_LINK: Final = re.compile(r"""\.md|docs/|["'}]#""")
_FENCED: Final = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)


def broken(root: Path, files: Sequence[Path]) -> list[str]:
    """Return `FILE: PATH#ANCHOR` for each link to a missing file or heading."""
    anchors = cache(_anchors)
    return [
        f"{file.relative_to(root)}: {target.relative_to(root)}#{anchor}".removesuffix("#")
        for file, text in _texts(files)
        for target, anchor in _links(root, file, text)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]


def _links(root: Path, file: Path, text: str) -> Iterator[tuple[Path, str]]:
    """Yield the target and the anchor of each link; the anchor may be empty."""
    if file.suffix == ".md":
        for path, anchor in _LINK.findall(text):
            yield file.parent / path if path else file, anchor
        text = _LINK.sub("", text)
    for found in _MENTION.finditer(re.sub(r"\n *(?:(?:#:?|//) )?", " ", text)):
        target = root / found["path"]
        if not target.suffix:
            target = next(root.glob(f"{found['path']}-*.md"), target)
        yield target, found["anchor"] or _anchor(found["before"] or found["after"] or "")


def _anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings. Anchors in HTML do not count."""
    prose = _FENCED.sub("", page.read_text(encoding="utf-8"))
    return set(map(_anchor, re.findall(r"^#+ (.+)", prose, re.MULTILINE)))


def _anchor(heading: str) -> str:
    """Return the anchor that GitHub gives a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def _texts(files: Sequence[Path]) -> Iterator[tuple[Path, str]]:
    """Yield each file with its text; for Python, that is its comments and its whole strings."""
    modules = []
    for file in files:
        text = file.read_text(encoding="utf-8", errors="replace")
        if file.suffix != ".py":
            yield file, text
        elif _MAY_LINK.search(text):
            yield file, "\n".join(re.findall(r"(?<!\S)#:? .*", text))
            modules.append((file, ast.parse(text)))
    imported = {name: path for _, tree in modules for name, path in _constants(tree)}
    for file, tree in modules:
        yield file, _strings(tree, imported | dict(_constants(tree)))


def _constants(tree: ast.Module) -> Iterator[tuple[str, str]]:
    """Yield name and value of each constant of a module that ends with the path of a page."""
    for node in tree.body:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value):
                if value and (text := _strings(value, {})).endswith(".md"):
                    yield name, text


def _strings(node: ast.AST, constants: Mapping[str, str]) -> str:
    """Return the strings below a node, separated by `;`. Sums and f-strings are put together."""
    match node:
        case ast.Constant(str(value)):
            return value
        case ast.Name(name) | ast.Attribute(_, name) if name in constants:
            return constants[name]
        case ast.FormattedValue(inner):
            return _strings(inner, constants)
        case ast.JoinedStr(parts):
            return "".join(_strings(part, constants) for part in parts)
        case ast.BinOp(left, ast.Add(), right):
            return _strings(left, constants) + _strings(right, constants)
        case _:
            return ";" + "".join(f"{_strings(n, constants)};" for n in ast.iter_child_nodes(node))
