"""Makes the imports of the program `raftreg` cheaper. They take most of the time of a start."""

from __future__ import annotations

import gc
import importlib
import os
import sys
from typing import Final

#: Imports create more than 100,000 objects and hardly any garbage.
_GC_THRESHOLDS: Final = (500_000, 10, 10)
_CA_FILE: Final = "SSL_CERT_FILE"


def begin() -> None:
    """Prepare the process for its imports; call it first."""
    gc.set_threshold(*_GC_THRESHOLDS)


def are_running() -> bool:
    """Return whether the garbage collector is still set for the imports."""
    return gc.get_threshold() == _GC_THRESHOLDS


def load_server_libraries() -> None:
    """Import structlog and aiohttp without work that servers and agents never use.

    Call it before the process has threads.
    """
    _load_structlog()
    _load_aiohttp()


def _load_structlog() -> None:
    """Hide rich, which structlog would load with pygments for coloured tracebacks."""
    if "rich" in sys.modules:
        return
    sys.modules["rich"] = None  # type: ignore[assignment]  # makes its import fail
    try:
        importlib.import_module("structlog")
    finally:
        del sys.modules["rich"]


def _load_aiohttp() -> None:
    """Hide the system's CA file, which aiohttp would read for its default TLS context.

    Servers and agents make their own contexts. The default one trusts fewer CAs, never more.
    """
    before = os.environ.get(_CA_FILE)
    os.environ[_CA_FILE] = os.devnull
    try:
        importlib.import_module("aiohttp")
    finally:
        if before is None:
            del os.environ[_CA_FILE]
        else:
            os.environ[_CA_FILE] = before
