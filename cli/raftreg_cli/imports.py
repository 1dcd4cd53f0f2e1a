"""Makes the imports of the program `raftreg` cheaper. They take most of the time of a start."""

from __future__ import annotations

import gc
import importlib
import os
import sys
from typing import Final

#: Imports create more than 100,000 objects and hardly any garbage.
_GC_THRESHOLDS: Final = (500_000, 10, 10)
#: Environment variables during the import of aiohttp.
_FOR_AIOHTTP: Final = {
    # It would read the system's CA file for its default TLS context. Servers and agents make their
    # own contexts. The default one trusts fewer CAs, never more.
    "SSL_CERT_FILE": os.devnull,
    # The compiled form of its few short lists would load the C++ library, which takes 1 MiB.
    "FROZENLIST_NO_EXTENSIONS": "1",
}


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
    load_structlog()
    _load_aiohttp()


def load_structlog() -> None:
    """Import structlog without the optional libraries for features that raftreg does not use.

    These are rich with pygments for coloured tracebacks, and greenlet for `structlog.threadlocal`.
    """
    hidden = {"greenlet", "rich"} - sys.modules.keys()
    for name in hidden:
        sys.modules[name] = None  # type: ignore[assignment]  # makes its import fail
    try:
        importlib.import_module("structlog")
    finally:
        for name in hidden:
            del sys.modules[name]


def _load_aiohttp() -> None:
    before = {name: os.environ[name] for name in _FOR_AIOHTTP if name in os.environ}
    os.environ.update(_FOR_AIOHTTP)
    try:
        importlib.import_module("aiohttp")
    finally:
        for name in _FOR_AIOHTTP:
            del os.environ[name]
        os.environ.update(before)
