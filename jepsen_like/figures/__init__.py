"""Measures the figures of docs/internals/resilience.md on real processes.

`python -m jepsen_like figures` calls `main(names, quick, out, write)`.
"""

from jepsen_like.figures.run import main

__all__ = ["main"]
