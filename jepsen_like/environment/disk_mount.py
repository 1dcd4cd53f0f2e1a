"""Process of a simulated disk: a FUSE file system on top of the disk's model.

`python -m jepsen_like.environment.disk_mount --at DIR --backing DIR --control FD` mounts at DIR and
reads commands, one JSON object per line, from the connected Unix socket FD: the response to `{"do":
NAME, …}` is `{"result": …}` or `{"error": TEXT}`. The first line it writes is `{"ready": true}`.
When the socket is closed, for example because the harness was killed, it detaches the mount
(processes that still use it get errors) and ends.

The kernel caches neither content (direct I/O) nor names and attributes (all timeouts 0): the model
sees every write at once, and no process reads lost data after a power loss. Locks (flock) are the
kernel's own. One thread serves all calls, like a disk with one queue: a delayed call delays those
behind it.
"""

import argparse
import ctypes
import errno
import logging
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

import mfusepy
import msgspec

from jepsen_like.environment.disk_faults import Call, FaultInjector, Faults
from jepsen_like.environment.disk_model import ROOT, DiskModel

COMMAND_BYTES_MAX: Final = 1 << 16
DISK_BYTES: Final = 1 << 40
_BLOCK_BYTES: Final = 4096
_MNT_DETACH: Final = 2
_ZERO_TIMEOUTS: Final = {"attr_timeout": 0, "entry_timeout": 0, "negative_timeout": 0}

log = logging.getLogger(__name__)


class FileContent:
    """Implements `Content` with a file of the backing directory.

    Args:
        path: The file; it is created or emptied.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        self.size = 0

    def read(self, offset: int, size: int) -> bytes:
        """Return up to `size` bytes from `offset`; fewer only at the end."""
        return os.pread(self._fd, size, offset)

    def write(self, offset: int, data: bytes) -> None:
        """Overwrite or extend; fill a gap with zeros."""
        view = memoryview(data)
        while view:
            view = view[os.pwrite(self._fd, view, offset + len(data) - len(view)) :]
        self.size = max(self.size, offset + len(data))

    def resize(self, size: int) -> None:
        """Truncate, or extend with zeros."""
        os.ftruncate(self._fd, size)
        self.size = size

    def remove(self) -> None:
        """Release the storage of a removed file."""
        os.close(self._fd)
        self._path.unlink(missing_ok=True)


class FileSystem:
    """File system calls, as mfusepy passes them on. The path of a removed file is None.

    Args:
        model: The disk's model.
        injector: Injects faults into every call.
        mounted: Called when the mount is ready.
    """

    use_ns = True  #: mfusepy: times are whole nanoseconds

    def __init__(
        self, model: DiskModel, injector: FaultInjector, mounted: Callable[[], None]
    ) -> None:
        self._model = model
        self._injector = injector
        self._mounted = mounted
        # Inode, and epoch in which it was opened, by handle. Handles are never reused.
        self._handles: dict[int, tuple[int, int]] = {}
        self._last_handle = 0

    def init(self, _path: str) -> None:
        """Report that the mount is ready."""
        self._mounted()

    # Attributes.

    def getattr(self, path: str | None, fh: int | None = None) -> dict[str, Any]:
        """Return the attributes of a file or directory."""
        with self._injector.lock:
            self._injector.enter(Call.LOOK)
            number = self._model.find(path) if path is not None else self._number(fh)
            found = self._model.attributes(number)
        return {
            "st_ino": found.number,
            "st_mode": found.mode,
            "st_nlink": found.links,
            "st_uid": found.uid,
            "st_gid": found.gid,
            "st_size": found.size,
            "st_blocks": -(-found.size // 512),
            "st_blksize": _BLOCK_BYTES,
            "st_atime": found.modified_ns,
            "st_mtime": found.modified_ns,
            "st_ctime": found.modified_ns,
        }

    def readdir(self, path: str, _fh: int) -> Iterator[tuple[str, dict[str, int], int]]:
        """Yield the names in a directory."""
        with self._injector.lock:
            self._injector.enter(Call.LOOK)
            here = self._model.find(path)
            names = {".": here, "..": ROOT, **self._model.list(here)}
            modes = {number: self._model.attributes(number).mode for number in names.values()}
        for name, number in names.items():
            yield name, {"st_mode": modes[number], "st_ino": number}, 0

    def statfs(self, _path: str) -> dict[str, int]:
        """Return size and free space of the disk."""
        with self._injector.lock:
            free = 0 if self._injector.full else DISK_BYTES // _BLOCK_BYTES
        return {
            "f_bsize": _BLOCK_BYTES,
            "f_frsize": _BLOCK_BYTES,
            "f_blocks": DISK_BYTES // _BLOCK_BYTES,
            "f_bfree": free,
            "f_bavail": free,
            "f_namemax": 255,
        }

    # Files.

    def create(self, path: str, mode: int, _flags: int) -> int:
        """Create and open a file; return its handle."""
        with self._injector.lock:
            self._injector.enter(Call.NAME, grows=True)
            return self._opened(self._model.create(path, mode))

    def open(self, path: str, flags: int) -> int:
        """Open a file, and truncate it if the flags say so; return its handle."""
        with self._injector.lock:
            self._injector.enter(Call.WRITE if flags & os.O_TRUNC else Call.LOOK)
            number = self._model.find(path)
            if flags & os.O_TRUNC:
                self._model.resize(number, 0)
            return self._opened(number)

    def read(self, _path: str | None, size: int, offset: int, fh: int) -> bytes:
        """Return written bytes."""
        with self._injector.lock:
            self._injector.enter(Call.READ)
            return self._model.read(self._number(fh), offset, size)

    def write(self, _path: str | None, data: bytes, offset: int, fh: int) -> int:
        """Write, not durably."""
        with self._injector.lock:
            number = self._number(fh)
            grows = offset + len(data) > self._model.attributes(number).size
            self._injector.enter(Call.WRITE, grows=grows)
            self._model.write(number, offset, data)
            self._injector.counts["write_bytes"] += len(data)
        return len(data)

    def truncate(self, path: str | None, length: int, fh: int | None = None) -> int:
        """Truncate or extend, not durably."""
        with self._injector.lock:
            number = self._number(fh) if fh is not None else self._model.find(path or "")
            grows = length > self._model.attributes(number).size
            self._injector.enter(Call.WRITE, grows=grows)
            self._model.resize(number, length)
        return 0

    def fsync(self, _path: str | None, _data_only: int, fh: int) -> int:
        """Make a file durable. fdatasync does the same here."""
        with self._injector.lock:
            number = self._number(fh)
            epoch = self._injector.epoch
            try:
                self._injector.enter(Call.SYNC)
            except OSError:
                if self._injector.epoch == epoch:
                    self._model.fail_sync(number)
                raise
            self._model.sync(number)
        return 0

    def flush(self, _path: str | None, _fh: int) -> int:
        """Do nothing: closing a file makes nothing durable."""
        return 0

    def release(self, _path: str | None, fh: int) -> int:
        """Release a handle after the last close. Never blocks, so that a killed process can end."""
        with self._injector.lock:
            number, epoch = self._handles.pop(fh)
            if epoch == self._injector.epoch:
                self._model.closed(number)
        return 0

    def chmod(self, path: str | None, mode: int) -> int:
        """Set the permission bits."""
        with self._injector.lock:
            self._injector.enter(Call.NAME)
            self._model.set_mode(self._model.find(path or ""), mode)
        return 0

    def chown(self, path: str | None, uid: int, gid: int) -> int:
        """Set the owner."""
        with self._injector.lock:
            self._injector.enter(Call.NAME)
            self._model.set_owner(self._model.find(path or ""), uid, gid)
        return 0

    def utimens(self, path: str | None, times: tuple[int, int] | None = None) -> int:
        """Set the modification time."""
        with self._injector.lock:
            self._injector.enter(Call.NAME)
            self._model.set_modified(
                self._model.find(path or ""), times[1] if times else time.time_ns()
            )
        return 0

    # Names.

    def mkdir(self, path: str, mode: int) -> int:
        """Create a directory."""
        with self._injector.lock:
            self._injector.enter(Call.NAME, grows=True)
            self._model.make_directory(path, mode)
        return 0

    def unlink(self, path: str) -> int:
        """Remove a file."""
        with self._injector.lock:
            self._injector.enter(Call.NAME)
            self._model.unlink(path)
        return 0

    def rmdir(self, path: str) -> int:
        """Remove an empty directory."""
        with self._injector.lock:
            self._injector.enter(Call.NAME)
            self._model.remove_directory(path)
        return 0

    def rename(self, old: str, new: str) -> int:
        """Rename a file inside its directory."""
        with self._injector.lock:
            self._injector.enter(Call.NAME)
            self._model.rename(old, new)
        return 0

    def fsyncdir(self, path: str, _data_only: int, _fh: int) -> int:
        """Make the names in a directory durable."""
        with self._injector.lock:
            self._injector.enter(Call.SYNC_NAMES)
            self._model.sync_directory(self._model.find(path))
        return 0

    # Helpers.

    def _opened(self, number: int) -> int:
        self._last_handle += 1
        self._handles[self._last_handle] = number, self._injector.epoch
        self._model.opened(number)
        return self._last_handle

    def _number(self, fh: int | None) -> int:
        number, epoch = self._handles[fh or 0]
        if epoch != self._injector.epoch:
            raise OSError(errno.EIO, "opened before the power was lost")
        return number


class Control:
    """Executes the commands of the harness.

    Args:
        model: The disk's model.
        injector: Injects faults into every call.
    """

    def __init__(self, model: DiskModel, injector: FaultInjector) -> None:
        self._model = model
        self._injector = injector
        self._commands: dict[str, Callable[..., object]] = {
            "set_faults": self._set_faults,
            "counts": lambda: dict(injector.counts),
            "freeze": injector.freeze,
            "thaw": partial(injector.thaw, power_lost=False),
            "sync": model.sync_all,
            "lose_power": self._lose_power,
            "flip": self._flip,
        }

    def answer(self, line: bytes) -> bytes:
        """Execute one command; return the response with its newline."""
        try:
            command = msgspec.json.decode(line, type=dict[str, Any])
            with self._injector.lock:
                result = self._do(str(command.pop("do", "")), command)
        except (OSError, ValueError, TypeError, LookupError) as error:
            return msgspec.json.encode({"error": f"{type(error).__name__}: {error}"}) + b"\n"
        return msgspec.json.encode({"result": result}) + b"\n"

    def _do(self, what: str, arguments: dict[str, Any]) -> object:
        command = self._commands.get(what)
        if command is None:
            raise ValueError(f"no such command: {what[:40]!r}")
        return command(**arguments)

    def _set_faults(self, **faults: Any) -> None:
        self._injector.set_faults(msgspec.convert(faults, Faults))

    def _lose_power(self, seed: int, torn: bool) -> dict[str, int]:
        """Lose unsynced data and end all other faults. Return how much was lost."""
        # The history nearly always has unsynced data, whose loss proves nothing about the log.
        loss = self._model.lose_power(Random(seed), torn=torn, uncounted=("/raft/history/",))
        self._injector.set_faults(Faults())
        self._injector.thaw(power_lost=True)
        counts = {"writes": loss.writes, "bytes": loss.bytes, "names": loss.names}
        for name, count in counts.items():
            self._injector.counts[f"lost_{name}"] += count
        self._injector.counts["power_losses"] += 1
        return counts

    def _flip(self, pattern: str, seed: int) -> dict[str, Any]:
        """Flip a bit of a durable byte, in a random file whose name matches. Return where."""
        rng = Random(seed)
        files = [
            found
            for found in self._model.durable_files()
            if fnmatchcase(found[0].rpartition("/")[2], pattern)
        ]
        if not files:
            raise LookupError(f"no durable byte in any file named {pattern[:80]!r}")
        path, number, size = rng.choice(files)
        # Zeros at the end are space for later records, and would get most of the flips.
        offset = rng.randrange(len(self._model.read(number, 0, size).rstrip(b"\0")) or size)
        old, new = self._model.flip(number, offset, rng.randrange(8))
        self._injector.counts["flips"] += 1
        return {"file": path.lstrip("/"), "offset": offset, "old": old, "new": new, "size": size}


def unmount(at: Path) -> None:
    """Detach a mount at once, even if it is in use; do nothing if there is none."""
    ctypes.CDLL(None, use_errno=True).umount2(os.fsencode(at), _MNT_DETACH)


def _serve_commands(channel: socket.socket, control: Control, at: Path) -> None:
    """Execute commands until the harness closes the connection; then end the process."""
    with channel.makefile("rb") as lines:
        try:
            while line := lines.readline(COMMAND_BYTES_MAX):
                channel.sendall(control.answer(line))
        except OSError as error:
            log.warning("control connection lost: %s", error)
    unmount(at)
    # The FUSE thread may be in a blocked call, and open files would keep the detached mount alive.
    # Ending the process closes the kernel's connection, so that calls on these files fail.
    os._exit(0)


def main() -> None:
    """Mount the disk and serve until it is unmounted."""
    parser = argparse.ArgumentParser(description="Simulated disk that can lose power.")
    parser.add_argument("--at", type=Path, required=True)
    parser.add_argument("--backing", type=Path, required=True)
    parser.add_argument("--control", type=int, required=True)
    options = parser.parse_args()
    logging.basicConfig(format="%(asctime)s %(name)s %(levelname)s %(message)s")
    model = DiskModel(lambda number: FileContent(options.backing / f"{number}"), time.time_ns)
    injector = FaultInjector()
    channel = socket.socket(fileno=options.control)
    obeying = threading.Thread(
        target=_serve_commands, args=(channel, Control(model, injector), options.at), daemon=True
    )

    def mounted() -> None:
        channel.sendall(b'{"ready": true}\n')
        obeying.start()

    mfusepy.FUSE(
        FileSystem(model, injector, mounted),
        str(options.at),
        foreground=True,
        nothreads=True,
        fsname="jepsen_like",
        direct_io=True,
        hard_remove=True,
        use_ino=True,
        **_ZERO_TIMEOUTS,
    )


if __name__ == "__main__":
    main()
