"""`Disk` on a directory of the operating system. `disk.py` lists the guarantees."""

import errno
import fcntl
import os
import queue
import secrets
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from raftreg.raft.errors import DirectoryInUse, DiskFailure
from raftreg.raft.storage.disk import LOCK_NAME, UNLIMITED, Done, Handle, check_name, temporary_name
from raftreg.runtime.durable import FILE_MODE, make_directory_durably, sync_data, sync_file

type CallSoon = Callable[[Callable[[], None]], object]
#: Enough for a new segment, a snapshot with its temporary file, a directory, and other threads.
DESCRIPTORS_KEPT: Final = 8
_NONE_LEFT: Final = frozenset({errno.EMFILE, errno.ENFILE})
_NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


class DescriptorReserve:
    """Keeps some file descriptors open, to be used when the process or host has no free ones.

    Connections can use up all descriptors of the process (EMFILE) or the host (ENFILE). Without a
    reserve the log could then not open its next segment, and the server would have to stop. Safe to
    use from several threads.

    Args:
        size: Number of reserved descriptors.
    """

    def __init__(self, size: int = DESCRIPTORS_KEPT) -> None:
        self._size = size
        self._kept: list[int] = []
        self._guard = threading.Lock()
        self.refill()

    def run[T](self, operation: Callable[[], T]) -> T:
        """Run an operation that opens files; if there is no free descriptor, release one and retry.

        Args:
            operation: Must have no effect if it fails for lack of a descriptor.

        Raises:
            OSError: The operation failed for another reason, or the reserve is used up too.
        """
        while True:
            try:
                return operation()
            except OSError as error:
                if error.errno not in _NONE_LEFT or not self._give_back():
                    raise

    def refill(self) -> None:
        """Take free descriptors until the reserve is full. To be called after files were closed."""
        with self._guard:
            while len(self._kept) < self._size:
                try:
                    self._kept.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))
                except OSError:
                    return

    def close(self) -> None:
        """Release all descriptors."""
        while self._give_back():
            pass

    def _give_back(self) -> bool:
        """Close a reserved descriptor; return False if none is left."""
        with self._guard:
            if not self._kept:
                return False
            os.close(self._kept.pop())
            return True


class _RealHandle:
    """Descriptor at the end of a file's data, with the bytes that wait for the next sync."""

    def __init__(self, name: str, fd: int, closed: Callable[[], None], zeros_bytes: int) -> None:
        self.name = name
        self._fd = fd
        self._closed = closed
        self._buffer: list[bytes] = []
        self._zeros_bytes = zeros_bytes
        #: Ends of the data, and of the zeros that may follow it.
        self._end = self._zeros_end = os.lseek(fd, 0, os.SEEK_END)

    def write(self, data: bytes) -> None:
        self._buffer.append(data)

    def take(self) -> list[bytes]:
        """Remove and return the buffered bytes."""
        taken, self._buffer = self._buffer, []
        return taken

    def commit(self, parts: list[bytes], after: bytes = b"") -> None:
        """Write and sync `parts`, then write `after` without a sync. May run in another thread."""
        start = self._end
        for part in parts:
            self._write_all(part)
        # Zeros would be worth nothing to a few large batches, and double their writes.
        if self._end + len(after) > self._zeros_end and 8 * (self._end - start) < self._zeros_bytes:
            self._write_zeros()
        sync_data(self._fd)
        if after:
            self._write_all(after)

    def seal(self, parts: list[bytes]) -> None:
        """Remove the zeros for good, then `commit`."""
        self._zeros_bytes = 0
        self._remove_zeros()
        self.commit(parts)

    def _write_all(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            written = os.write(self._fd, view)
            self._end += written
            view = view[written:]

    def _write_zeros(self) -> None:
        """Write zeros after the data, as far as there is space for them."""
        self._zeros_end = self._end + self._zeros_bytes
        try:
            os.pwrite(self._fd, bytes(self._zeros_bytes), self._end)
        except OSError as error:
            if error.errno not in _NO_SPACE:
                raise

    def _remove_zeros(self) -> None:
        if self._zeros_end > self._end:
            os.ftruncate(self._fd, self._end)
            self._zeros_end = self._end

    def close(self) -> None:
        if self._fd >= 0:
            with suppress(OSError):  # a crash leaves the zeros, too
                self._remove_zeros()
            fd, self._fd = self._fd, -1
            os.close(fd)
            self._closed()


class _Worker:
    """Thread that runs jobs in order and passes their results to the event loop.

    It uses a plain queue instead of a concurrent.futures executor: every write waits for a sync,
    and the lock and condition of a future cost as much as a sync on a fast disk.
    """

    def __init__(self, name: str, call_soon: CallSoon) -> None:
        self._call_soon = call_soon
        self._jobs: queue.SimpleQueue[tuple[Callable[[], None], Done] | threading.Event | None] = (
            queue.SimpleQueue()
        )
        self._outcomes: deque[tuple[Done, OSError | None]] = deque()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, job: Callable[[], None], done: Done) -> None:
        """Run a job after all earlier ones; `done` gets None or the error."""
        self._jobs.put((job, done))

    def wait_idle(self) -> None:
        """Wait for all jobs so far, and run their callbacks here."""
        reached = threading.Event()
        self._jobs.put(reached)
        reached.wait()
        self.deliver()

    def stop(self) -> None:
        self._jobs.put(None)
        self._thread.join()

    def deliver(self) -> None:
        """Run the callbacks of finished jobs, on the event loop."""
        while self._outcomes:
            done, error = self._outcomes.popleft()
            done(error)

    def _run(self) -> None:
        """Run the jobs; None ends the thread."""
        while (item := self._jobs.get()) is not None:
            if isinstance(item, threading.Event):
                item.set()
            else:
                self._run_job(*item)

    def _run_job(self, job: Callable[[], None], done: Done) -> None:
        """Run a job and schedule its callback. Any exception becomes an `OSError`."""
        outcome: OSError | None = None
        try:
            job()
        except OSError as error:
            outcome = error
        except Exception as error:  # noqa: BLE001 - if the thread died, callers would wait for ever
            outcome = OSError(errno.EIO, f"{type(error).__name__}: {error}")
        self._outcomes.append((done, outcome))
        try:
            self._call_soon(self.deliver)
        except RuntimeError:
            # The event loop is closed: `wait_idle` runs the callbacks.
            return


class RealDisk:
    """Directory of the operating system, locked against other processes.

    Syncs run in one thread and removals in another, since removing a large file can take longer
    than many syncs.

    Args:
        directory: Existing directory, locked by `lock_fd`.
        lock_fd: Descriptor that holds the lock; closed with the disk.
        call_soon: Runs a callable on the event loop from any thread (`loop.call_soon_threadsafe`).
    """

    def __init__(self, directory: Path, lock_fd: int, call_soon: CallSoon) -> None:
        self._directory = directory
        self._lock_fd = lock_fd
        self._reserve = DescriptorReserve()
        self._directory_fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._log_worker = _Worker("raftreg-log-sync", call_soon)
        self._removal_worker = _Worker("raftreg-log-removal", call_soon)

    @classmethod
    def open(cls, directory: str | os.PathLike[str], call_soon: CallSoon) -> Self:
        """Create the directory if necessary and lock it.

        Raises:
            DirectoryInUse: Another process has locked the directory.
            DiskFailure: It can't be used.
        """
        path = Path(directory)
        try:
            make_directory_durably(path)
            lock_fd = os.open(path / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
        except OSError as error:
            raise DiskFailure(f"data directory {path} can't be used: {error.strerror}") from error
        try:
            fcntl.flock(lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(lock_fd)
            if error.errno in {errno.EAGAIN, errno.EACCES}:
                raise DirectoryInUse(
                    f"data directory {path} is in use by another process"
                ) from error
            raise DiskFailure(f"data directory {path} can't be locked: {error.strerror}") from error
        return cls(path, lock_fd, call_soon)

    def close(self) -> None:
        """Finish all operations, run their callbacks, then release the lock."""
        self.wait_idle()
        self._log_worker.stop()
        self._removal_worker.stop()
        self._reserve.close()
        os.close(self._directory_fd)
        os.close(self._lock_fd)

    def list(self) -> list[str]:
        """See `Disk.list`."""
        with self._reserve.run(lambda: os.scandir(self._directory)) as entries:
            return sorted(e.name for e in entries if e.is_file() and e.name != LOCK_NAME)

    def size(self, name: str) -> int:
        """See `Disk.size`."""
        return self._path(name).stat().st_size

    def free_bytes(self) -> int:
        """See `Disk.free_bytes`. Unlimited for a file system that reports no size."""
        found = os.statvfs(self._directory)
        return found.f_bavail * found.f_frsize if found.f_blocks else UNLIMITED.free_bytes

    def read(self, name: str, offset: int = 0, size_max: int = -1) -> bytes:
        """See `Disk.read`."""
        with self._reserve.run(lambda: self._path(name).open("rb")) as file:
            file.seek(offset)
            return file.read(size_max)

    def open_append(self, name: str, zeros_bytes: int = 0) -> Handle:
        """See `Disk.open_append`."""
        return self._open(name, 0, zeros_bytes)

    def sync(self, handle: Handle, done: Done, after: bytes = b"") -> None:
        """See `Disk.sync`."""
        real = _own(handle)
        parts = real.take()
        self._log_worker.submit(lambda: real.commit(parts, after), done)

    def seal(self, handle: Handle, done: Done) -> None:
        """See `Disk.seal`."""
        real = _own(handle)
        parts = real.take()
        self._log_worker.submit(lambda: real.seal(parts), done)

    def sync_now(self, handle: Handle) -> None:
        """See `Disk.sync_now`."""
        real = _own(handle)
        real.commit(real.take())

    def sync_directory(self) -> None:
        """See `Disk.sync_directory`."""
        sync_file(self._directory_fd)

    def replace(self, source: str, target: str) -> None:
        """See `Disk.replace`."""
        self._path(source).replace(self._path(target))
        self.sync_directory()

    def remove(self, name: str) -> None:
        """See `Disk.remove`."""
        self._path(name).unlink()
        self.sync_directory()

    def remove_later(self, names: Sequence[str], done: Done) -> None:
        """See `Disk.remove_later`."""
        in_order = tuple(map(check_name, names))

        def remove_all() -> None:
            for name in in_order:
                self.remove(name)

        self._removal_worker.submit(remove_all, done)

    def truncate(self, name: str, size: int) -> None:
        """See `Disk.truncate`."""
        fd = self._open_fd(name, os.O_WRONLY)
        try:
            os.ftruncate(fd, size)
            sync_file(fd)
        finally:
            os.close(fd)

    def rewrite(self, name: str, offset: int, data: bytes) -> None:
        """See `Disk.rewrite`."""
        fd = self._open_fd(name, os.O_WRONLY)
        try:
            written = 0
            while written < len(data):
                written += os.pwrite(fd, data[written:], offset + written)
            sync_file(fd)
        finally:
            os.close(fd)

    def write_durably(self, name: str, data: bytes) -> None:
        """See `Disk.write_durably`."""
        temporary = temporary_name(name)
        handle = self._open(temporary, os.O_TRUNC)
        try:
            handle.commit([data])
        finally:
            handle.close()
        self.replace(temporary, name)

    def write_durably_later(self, name: str, data: bytes, done: Done) -> None:
        """See `Disk.write_durably_later`."""
        check_name(name)
        self._log_worker.submit(lambda: self.write_durably(name, data), done)

    def wait_idle(self) -> None:
        """See `Disk.wait_idle`."""
        self._log_worker.wait_idle()
        self._removal_worker.wait_idle()

    def nonce(self, size_bytes: int) -> bytes:
        """See `Disk.nonce`."""
        return secrets.token_bytes(size_bytes)

    def _path(self, name: str) -> Path:
        return self._directory / check_name(name)

    def _open(self, name: str, flag: int, zeros_bytes: int = 0) -> _RealHandle:
        fd = self._open_fd(name, os.O_WRONLY | os.O_CREAT | flag)
        return _RealHandle(name, fd, self._reserve.refill, zeros_bytes)

    def _open_fd(self, name: str, flags: int) -> int:
        path = self._path(name)
        return self._reserve.run(lambda: os.open(path, flags | os.O_CLOEXEC, FILE_MODE))


def _own(handle: Handle) -> _RealHandle:
    """Return a handle as that of a `RealDisk`. Raises `TypeError` for any other."""
    if not isinstance(handle, _RealHandle):
        raise TypeError(f"a handle of another disk: {handle!r}")
    return handle
