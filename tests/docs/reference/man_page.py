"""The lists of commands and exit codes in the man page. Its other parts are written by hand."""

import re
from collections.abc import Iterable
from typing import Final

from raftreg_cli.main import EXIT_CODES
from raftreg_cli.overview import GROUPS
from tests.docs.reference.markdown import ROOT

PAGE: Final = ROOT / "deploy/man/raftreg.1"


def page() -> str:
    """Return the man page with the present lists."""
    commands = "".join(f".SS {title}\n{_list(group.items())}" for title, group in GROUPS.items())
    text = _with_list(PAGE.read_text(encoding="utf-8"), "COMMANDS", commands)
    return _with_list(text, "EXIT STATUS", _list(EXIT_CODES.items()))


def _list(entries: Iterable[tuple[object, str]]) -> str:
    return "".join(f".TP\n.B {name}\n{meaning}\n" for name, meaning in entries)


def _with_list(text: str, section: str, listed: str) -> str:
    """Replace the list at the end of a section."""
    found = re.search(
        rf"^\.SH {section}\n.*?^(\.(?:SS|TP).*?)^\.SH ", text, re.MULTILINE | re.DOTALL
    )
    assert found is not None, f"the man page has no list in {section}"
    return (
        text[: found.start(1)] + listed.replace("`", "").replace("-", r"\-") + text[found.end(1) :]
    )
