"""Counts the forks that led to this process.

A forked process has copies of its parent's clients. It must not use the parent's connections,
threads and request ids, so a client compares this number with the one at which they were created.
A process id would not do: after some time a descendant gets the id of an ancestor that has ended.
"""

from __future__ import annotations

import os

_forks = 0


def forks() -> int:
    """Return the number of forks between the first Python process and this one."""
    return _forks


def _forked() -> None:
    global _forks  # noqa: PLW0603  # a property of the process
    _forks += 1


if hasattr(os, "register_at_fork"):  # not on Windows, which can't fork
    os.register_at_fork(after_in_child=_forked)
