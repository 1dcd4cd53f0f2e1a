"""Imports of the program `raftreg`: few for a command, complete for a long-running process."""

import gc
import importlib
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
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
#: Commands with a client that call `finish`, like servers, agents and sidecars.
LONG_RUNNING: Final = (
    *("bridge run", "containers", "kubernetes run", "lock", "login", "run", "template", "watch"),
)
#: Processes whose memory counts more than some milliseconds of their start.
_ON_EVERY_HOST: Final = frozenset({"agent", "envoy", "proxy", "run", "server"})
#: Small modules that `finish` imports, by the module whose users would import them on first use.
_ON_FIRST_USE: Final = {
    "asyncio": ("concurrent.futures.thread", "encodings.idna", "encodings.punycode"),
    "encodings": ("encodings.ascii", "encodings.latin_1", "encodings.unicode_escape"),
    "datetime": ("_strptime",),
    "raftreg_agent.local": ("glob", "pkgutil"),
    "raftreg_cli.supervise.child": ("glob",),  # for psutil
    "raftreg.client": (
        *("raftreg.client.access.remedies", "raftreg.config.acl", "raftreg.config.authority"),
        *("raftreg.config.certificates", "raftreg.config.files", "tempfile"),
    ),
}
_FOR_CHAOS: Final = ("psutil", "raftreg_cli.supervise.pause", "raftreg_cli.supervise.pause_guard")
#: Large or rarely used code of which `finish` keeps spare copies instead.
_SPARE: Final = {
    "dns.message": ("dns.update",),
    "idna": ("idna.uts46data",),
    "raftreg.core.patterns": ("re2",),
    "raftreg.server.login.jwts": ("jwt",),
    "raftreg_agent.local": (
        *("_cffi_backend", "cryptography", "grpc", "psutil"),
        *("raftreg.tls", "raftreg.client.transport.dead_peers", "raftreg.mesh.blame"),
        *("raftreg.mesh.local_upstreams", "raftreg_agent.mesh.xds"),
    ),
    "raftreg_cli.processes.run_proxy": _FOR_CHAOS,
    "raftreg_cli.supervise.chaos_orders": _FOR_CHAOS,
}


def begin(command: str) -> None:
    """Prepare the process for the imports of a command, such as "agent"; call it first."""
    gc.set_threshold(*_GC_THRESHOLDS)
    if command in _ON_EVERY_HOST:
        from raftreg_cli.processes import function_annotations  # noqa: PLC0415  # not for commands

        function_annotations.drop()


def finish() -> None:
    """Secure all code that this process may need later, and note its installation (ADR 57)."""
    from raftreg.problems.installation import Installation  # noqa: PLC0415  # not for commands
    from raftreg_cli.processes.spare_files import SpareFiles  # noqa: PLC0415  # likewise

    for name in _needed(_ON_FIRST_USE):
        importlib.import_module(name)
    spare = SpareFiles()
    for name in _needed(_SPARE):
        spare.keep(name)
    sys.meta_path.insert(0, spare)
    Installation.own = Installation(Path(sys.argv[0]))


def _needed(table: Mapping[str, Sequence[str]]) -> list[str]:
    return sorted({name for user, names in table.items() if user in sys.modules for name in names})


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
