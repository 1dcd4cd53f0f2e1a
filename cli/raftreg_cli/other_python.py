"""Explains that the Python of a virtual environment has become another version (ADR 57).

The wheel installs this file as `bin/raftreg_cli/main.py`, beside the command. That folder has no
`__init__.py`, so Python uses it only if it finds the real package nowhere (PEP 420). This file must
run on any Python 3, with the standard library alone.
"""

import os
import shlex
import sys
from pathlib import Path


def main() -> None:
    """Exit with code 1 and the remedy."""
    prefix = Path(__file__).parents[2]
    found = sorted(prefix.glob("lib/python*/site-packages/raftreg-*.dist-info"))
    former = found[-1].parents[1].name if found else "another Python"
    lines = [
        f"Error: raftreg in {prefix} was installed for {former}, but {sys.executable} is now "
        f"Python {sys.version_info.major}.{sys.version_info.minor}.",
        "Install raftreg again; settings and data stay. "
        "See docs/operations/upgrades.md#a-new-python.",
    ]
    config = prefix / "pyvenv.cfg"
    text = config.read_text() if config.exists() else ""
    kept = Path(text.partition("\nexecutable = ")[2].partition("\n")[0])
    if kept.name == former and kept.exists() and not kept.samefile(sys.executable):
        sudo = "" if os.access(prefix, os.W_OK) else "sudo "
        link = f"{shlex.quote(str(kept))} {shlex.quote(sys.executable)}"
        lines.append(f"Or keep using {former}: {sudo}ln -sf {link}")
    sys.exit("\n".join(lines))
