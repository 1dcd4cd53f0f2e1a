"""Advice for a missing optional dependency."""

import os
import shlex
import sys


def install_command(extra: str) -> str:
    """Return the command that installs an extra into the environment of this program."""
    sudo = "" if os.access(sys.prefix, os.W_OK) and "SUDO_USER" not in os.environ else "sudo "
    return f"{sudo}{shlex.quote(sys.executable)} -m pip install 'raftreg[{extra}]'"
