"""Finds files that a running process has read, and with which it would not start again."""

import asyncio
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from raftreg.config import ServerSettings
from raftreg.config.certificates import client_context, server_context
from raftreg.config.processes import ProcessSettings
from raftreg.errors import ConfigurationError
from raftreg.problems import Problem
from raftreg.problems.thresholds import Failures
from raftreg.wording import listed, with_and
from raftreg_agent.process.reloading import SettingsReloader

_IDENTITY = ("node", "datacenter", "data_dir")
#: Mode, inode and time of the last change, by path. A missing file has no entry.
_Stamps = dict[Path, tuple[int, int, int]]


class StartFiles:
    """Watches settings, certificates, keys, definitions and the data of this process.

    Files are read only after a change, and while they are unusable. `ProcessTokens` watches tokens.

    Args:
        now: Returns monotonic seconds.
        dropped: Returns the services of definition files that the last `checks` found no more.

    Attributes:
        checks: Read the files that some settings name, in a thread; raise `ConfigurationError`.
        data: Files and directories that hold the identity and the data of this process.
    """

    def __init__(self, now: Callable[[], float], dropped: Callable[[], list[str]]) -> None:
        self.checks: list[Callable[[ProcessSettings], object]] = [_check_tls]
        self.data: list[Path] = []
        self._dropped = dropped
        self._failures = Failures[str](now)
        self._settings: ProcessSettings | None = None
        self._usable: _Stamps | None = None
        self._inodes: dict[Path, int] = {}

    async def look(self, reloader: SettingsReloader) -> None:
        """Examine the files once. The first call takes them as usable: the process has started."""
        read_only, lost, unusable = await asyncio.to_thread(
            lambda: (_read_only(self.data), self._lost(), self._unusable(reloader))
        )
        self._failures.note("mount", read_only)
        self._failures.note("data", lost)
        self._failures.note("files", unusable)
        self._failures.note("changes", "" if unusable else self._changes(reloader))

    def problems(self, known: str = "") -> Iterator[Problem]:
        """Yield lasting faults. `known` is the error of the last reload, which is not repeated."""
        lasting = self._failures.lasting()
        if read_only := lasting.get("mount"):
            yield Problem(
                "data_dir_not_writable",
                f"The file system of {read_only} is mounted read-only.",
                "Look for disk errors in `dmesg`, and mount it for writing before a restart.",
            )
        elif lost := lasting.get("data"):
            yield Problem(
                "data_dir_lost",
                f"{lost} was deleted, replaced or made inaccessible while the process runs. Its "
                "next start lacks these data.",
                "Put it back, or give it to the user of the process again (chown). If it is lost, "
                "restart the process; on a server, first run "
                "`sudo raftreg snapshot save rescue.snap` and see docs/operations/recovery.md.",
            )
        elif (error := lasting.get("files")) and not known.startswith(error):
            fact = f"The process runs, but would not start again: {error}"
            fact += "" if error.endswith("?") else "."
            yield Problem("start_file_unusable", fact, "Restore or correct the file.")
        if changes := lasting.get("changes"):
            fact = f"The files of the process have changed, so that its next start {changes}."
            remedy = "Undo that, or restart the process if it is meant."
            yield Problem("start_differs", fact, remedy, warning=True)

    def _changes(self, reloader: SettingsReloader) -> str:
        """Describe valid changes that would cost the host its identity or a service."""
        old, new = reloader.started_with, self._settings or reloader.started_with
        if names := [name for name in _IDENTITY if getattr(old, name) != getattr(new, name)]:
            return f"has another {with_and(names)}"
        return f"drops {listed(dropped)}" if (dropped := self._dropped()) else ""

    def _lost(self) -> str:
        """Return a path of `data` that is no longer the same; "" if there is none."""
        present = {
            path: inode if stat.S_ISDIR(mode) else 0  # the process itself replaces files
            for path, (mode, inode, _) in _stamps(self.data).items()
            if os.access(path, os.W_OK if stat.S_ISDIR(mode) else os.R_OK)
        }
        self._inodes = present | self._inodes
        return min((str(path) for path, _ in self._inodes.items() - present.items()), default="")

    def _unusable(self, reloader: SettingsReloader) -> str:
        """Return why the process would not start; "" if it would."""
        stamps = _stamps(_paths(self._settings or reloader.started_with, reloader.file))
        # A pipe can be read only once.
        has_pipe = any(not (stat.S_ISREG(m) or stat.S_ISDIR(m)) for m, _, _ in stamps.values())
        if reloader.read is not None and self._usable not in (None, stamps) and not has_pipe:
            try:
                self._settings = reloader.read()
                for check in self.checks:
                    check(self._settings)
            except ConfigurationError as error:
                return error.message
        self._usable = stamps
        return ""


def _read_only(paths: list[Path]) -> str:
    """Return the directory of a path on a read-only file system; "" if there is none."""
    for path in paths:
        with suppress(OSError):
            if os.statvfs(path).f_flag & os.ST_RDONLY:
                return str(path.parent)
    return ""


def _check_tls(settings: ProcessSettings) -> None:
    tls = settings.tls
    if tls.cert_file:
        server_context(tls.cert_file, tls.key_file, "")
    if tls.ca_file:
        client_context(ca_file=tls.ca_file)


def _paths(settings: ProcessSettings, file: Path | None) -> list[Path]:
    """Return the file of some settings, and the files that they name."""
    tls = settings.tls
    names = [file, tls.cert_file, tls.key_file, tls.ca_file, settings.config_dir]
    if isinstance(settings, ServerSettings):
        names += [settings.cert_file, settings.key_file, settings.ca_file]
        names.append(settings.encrypt_key_file)
    if settings.config_dir:
        with suppress(OSError):
            names += Path(settings.config_dir).iterdir()
    return [Path(name) for name in names if name]


def _stamps(paths: list[Path]) -> _Stamps:
    stamps = {}
    for path in paths:
        with suppress(OSError):
            found = path.stat()
            stamps[path] = found.st_mode, found.st_ino, found.st_ctime_ns
    return stamps
