"""Model of a disk: its files, and their state after a power loss. No I/O; a seed decides.

Two states are kept: written (what the process reads back) and durable. The model guarantees what
POSIX does and no more, because applications were found to rely on more (ALICE: Pillai et al., "All
File Systems Are Not Created Equal", OSDI 2014; LazyFS injects such losses: Ramos, Azevedo et al.,
"When Amnesia Strikes", VLDB 2024):

* content and size of a file become durable by a sync of that file, and by nothing else;
* a name (creation, removal, rename) becomes durable by a sync of its directory; changes of one
  directory reach the disk in order, so a rename is complete or absent;
* a failed sync leaves the bytes readable and **not** durable, and a later successful sync does not
  make them durable unless they are written again (the "fsyncgate" of 2018).

After a power loss a file has, as the seed decides: no unsynced write, the first writes up to some
point, or any mixture of 512-byte sectors as they were after any of the writes, with any of the
sizes that the file had meanwhile. (Pages of one write reach a disk in any order.) With `torn`, the
last write of a file may be kept up to any byte.

Simplified: mode and times of a file are durable at once, and there are no links.
"""

import errno
import operator
import os
import stat
from collections.abc import Callable, Iterator
from random import Random

import msgspec

from jepsen_like.environment.disk_file import Content, File, Loss, MemoryContent, Node

NAME_BYTES_MAX = 255
FILES_MAX = 10_000
ROOT = 1


class Attributes(msgspec.Struct, frozen=True):
    """Attributes of a file or directory, as `stat` returns them.

    Attributes:
        number: Number of the inode.
        mode: Type and permission bits.
        size: In bytes.
        links: Number of links: 1 for a file, 2 for a directory.
        uid, gid: Owner.
        modified_ns: Modification time.
    """

    number: int
    mode: int
    size: int
    links: int
    uid: int
    gid: int
    modified_ns: int


class _Directory(Node):
    """Inode of a directory: current names, durable names, and the changes between them, oldest
    first.
    """

    def __init__(self, number: int, mode: int, now_ns: int) -> None:
        super().__init__(number, stat.S_IFDIR | mode, now_ns)
        self.names: dict[str, int] = {}
        self.durable: dict[str, int] = {}
        self.changes: list[dict[str, int | None]] = []

    def change(self, change: dict[str, int | None], now_ns: int) -> None:
        _apply(self.names, change)
        self.changes.append(change)
        self.modified_ns = now_ns

    def sync(self) -> None:
        self.durable = dict(self.names)
        self.changes = []

    def lose_power(self, rng: Random) -> int:
        """Keep a random number of the first changes; return the number of discarded ones."""
        kept = rng.randint(0, len(self.changes))
        undone = len(self.changes) - kept
        for change in self.changes[:kept]:
            _apply(self.durable, change)
        self.names = dict(self.durable)
        self.changes = []
        return undone

    def all_numbers(self) -> set[int]:
        """Return the inodes that have a name now, or may have one after a power loss."""
        found = {*self.names.values(), *self.durable.values()}
        for change in self.changes:
            found.update(number for number in change.values() if number is not None)
        return found


def _apply(names: dict[str, int], change: dict[str, int | None]) -> None:
    for name, number in change.items():
        if number is None:
            names.pop(name, None)
        else:
            names[name] = number


class DiskModel:
    """A small file system in memory. Operations raise OSError as the system calls do.

    Args:
        new_content: Creates the empty storage of a file, by number of the inode.
        now_ns: Returns the current time, for modification times.
    """

    def __init__(
        self,
        new_content: Callable[[int], Content] = lambda _number: MemoryContent(),
        now_ns: Callable[[], int] = lambda: 0,
    ) -> None:
        self._new_content = new_content
        self._now_ns = now_ns
        root = _Directory(ROOT, 0o755, now_ns())
        self._nodes: dict[int, File | _Directory] = {ROOT: root}
        self._next = ROOT + 1
        self._open: dict[int, int] = {}

    # Names.

    def find(self, path: str) -> int:
        """Return the inode of an absolute path.

        Raises:
            FileNotFoundError, NotADirectoryError: The path does not exist.
        """
        number = ROOT
        for name in path.strip("/").split("/") if path.strip("/") else ():
            found = self._directory(number).names.get(name)
            if found is None:
                raise _error(errno.ENOENT, path)
            number = found
        return number

    def list(self, number: int) -> dict[str, int]:
        """Return the names in a directory with their inodes, sorted."""
        return dict(sorted(self._directory(number).names.items()))

    def attributes(self, number: int) -> Attributes:
        """Return the attributes of an inode."""
        node = self._node(number)
        return Attributes(
            number=number,
            mode=node.mode,
            size=node.content.size if isinstance(node, File) else 0,
            links=1 if isinstance(node, File) else 2,
            uid=node.uid,
            gid=node.gid,
            modified_ns=node.modified_ns,
        )

    def create(self, path: str, mode: int = 0o600) -> int:
        """Create an empty file; return its inode. The name is durable once the directory
        is synced.
        """
        parent, name = self._free_name(path)
        number = self._take_number()
        content = self._new_content(number)
        self._nodes[number] = File(number, stat.S_IMODE(mode), self._now_ns(), content)
        parent.change({name: number}, self._now_ns())
        return number

    def make_directory(self, path: str, mode: int = 0o700) -> int:
        """Create an empty directory; return its inode. It is durable once its parent is synced."""
        parent, name = self._free_name(path)
        number = self._take_number()
        self._nodes[number] = _Directory(number, stat.S_IMODE(mode), self._now_ns())
        parent.change({name: number}, self._now_ns())
        return number

    def unlink(self, path: str) -> None:
        """Remove the name of a file."""
        parent, name, number = self._named(path)
        if isinstance(self._nodes[number], _Directory):
            raise _error(errno.EISDIR, path)
        parent.change({name: None}, self._now_ns())

    def remove_directory(self, path: str) -> None:
        """Remove an empty directory."""
        parent, name, number = self._named(path)
        if self._directory(number).names:
            raise _error(errno.ENOTEMPTY, path)
        parent.change({name: None}, self._now_ns())

    def rename(self, source: str, target: str) -> None:
        """Rename a file inside its directory; replace an existing file.

        Raises:
            OSError: EXDEV into another directory; EISDIR, EEXIST for directories.
        """
        parent, name, number = self._named(source)
        target_parent, target_name = self._place(target)
        if target_parent is not parent:
            raise _error(errno.EXDEV, target)
        if target_name == name:
            return
        there = parent.names.get(target_name)
        if there is not None and isinstance(self._nodes[there], _Directory):
            raise _error(errno.EISDIR, target)
        parent.change({name: None, target_name: number}, self._now_ns())

    def sync_directory(self, number: int) -> None:
        """Make the names in a directory durable."""
        self._directory(number).sync()
        self._forget_unreachable()

    # Files.

    def opened(self, number: int) -> None:
        """Note an open file; it outlives its name."""
        self._open[number] = self._open.get(number, 0) + 1

    def closed(self, number: int) -> None:
        """Note that an open file is closed; makes nothing durable."""
        left = self._open.get(number, 0) - 1
        if left > 0:
            self._open[number] = left
            return
        self._open.pop(number, None)
        self._forget_unreachable()

    def read(self, number: int, offset: int, size: int) -> bytes:
        """Return written bytes, durable or not."""
        return self._file(number).content.read(offset, size)

    def write(self, number: int, offset: int, data: bytes) -> None:
        """Overwrite or extend, not durably."""
        if data:
            file = self._file(number)
            file.write(offset, bytes(data))
            file.modified_ns = self._now_ns()

    def resize(self, number: int, size: int) -> None:
        """Truncate, or extend with zeros, not durably."""
        file = self._file(number)
        if size != file.content.size:
            file.resize(size)
            file.modified_ns = self._now_ns()

    def sync(self, number: int) -> None:
        """Make content and size of a file durable; not its name."""
        self._file(number).sync()

    def fail_sync(self, number: int) -> None:
        """Fail the sync of a file; see the module for the effect."""
        self._file(number).fail_sync()

    def sync_all(self) -> None:
        """Make everything durable, as sync(2) does."""
        for _, node in self._sorted():
            node.sync()
        self._forget_unreachable()

    def set_mode(self, number: int, mode: int) -> None:
        """Set the permission bits."""
        node = self._node(number)
        node.mode = stat.S_IFMT(node.mode) | stat.S_IMODE(mode)

    def set_owner(self, number: int, uid: int, gid: int) -> None:
        """Set the owner; -1 keeps the current one."""
        node = self._node(number)
        node.uid = node.uid if uid < 0 else uid
        node.gid = node.gid if gid < 0 else gid

    def set_modified(self, number: int, modified_ns: int) -> None:
        """Set the modification time."""
        self._node(number).modified_ns = modified_ns

    # Faults.

    def lose_power(self, rng: Random, *, torn: bool, uncounted: tuple[str, ...] = ()) -> Loss:
        """Discard data that is not durable, in whole or in part; all files count as closed.

        The result leaves out the data of files whose path has a prefix in `uncounted`.
        """
        names = sum(
            node.lose_power(rng) for _, node in self._sorted() if isinstance(node, _Directory)
        )
        self._open.clear()
        self._forget_unreachable()
        writes = lost = 0
        left_out = {number for path, number in self._walk("", ROOT) if path.startswith(uncounted)}
        for number, node in self._sorted():
            if isinstance(node, File):
                loss = node.lose_power(rng, torn=torn)
                if number not in left_out:
                    writes, lost = writes + loss.writes, lost + loss.bytes
        return Loss(writes=writes, bytes=lost, names=names)

    def durable_files(self) -> Iterator[tuple[str, int, int]]:
        """Yield files with a durable part: path, inode, and number of durable bytes from
        the start.
        """
        for path, number in self._walk("", ROOT):
            node = self._nodes[number]
            if isinstance(node, File) and (size := node.durable_bytes()):
                yield path, number, size

    def flip(self, number: int, offset: int, bit: int) -> tuple[int, int]:
        """Flip one bit of a durable byte; return the byte before and after.

        Raises:
            ValueError: The byte is not durable.
        """
        file = self._file(number)
        if not 0 <= offset < file.durable_bytes() or not 0 <= bit < 8:
            raise ValueError(f"no durable byte at {offset} of inode {number}, or no bit {bit}")
        (old,) = file.content.read(offset, 1)
        new = old ^ (1 << bit)
        file.content.write(offset, bytes([new]))
        return old, new

    # Helpers.

    def _sorted(self) -> Iterator[tuple[int, File | _Directory]]:
        return iter(sorted(self._nodes.items(), key=operator.itemgetter(0)))

    def _walk(self, above: str, number: int) -> Iterator[tuple[str, int]]:
        for name, child in self.list(number).items():
            path = f"{above}/{name}"
            yield path, child
            if isinstance(self._nodes[child], _Directory):
                yield from self._walk(path, child)

    def _node(self, number: int) -> File | _Directory:
        node = self._nodes.get(number)
        if node is None:
            raise _error(errno.ESTALE, f"inode {number}")
        return node

    def _file(self, number: int) -> File:
        node = self._node(number)
        if isinstance(node, _Directory):
            raise _error(errno.EISDIR, f"inode {number}")
        return node

    def _directory(self, number: int) -> _Directory:
        node = self._node(number)
        if isinstance(node, File):
            raise _error(errno.ENOTDIR, f"inode {number}")
        return node

    def _take_number(self) -> int:
        if len(self._nodes) >= FILES_MAX:
            raise _error(errno.ENOSPC, f"{FILES_MAX} files")
        self._next += 1
        return self._next - 1

    def _place(self, path: str) -> tuple[_Directory, str]:
        above, _, name = path.rstrip("/").rpartition("/")
        if len(os.fsencode(name)) > NAME_BYTES_MAX:
            raise _error(errno.ENAMETOOLONG, path)
        return self._directory(self.find(above)), name

    def _free_name(self, path: str) -> tuple[_Directory, str]:
        parent, name = self._place(path)
        if not name or name in parent.names:
            raise _error(errno.EEXIST, path)
        return parent, name

    def _named(self, path: str) -> tuple[_Directory, str, int]:
        parent, name = self._place(path)
        number = parent.names.get(name)
        if number is None:
            raise _error(errno.ENOENT, path)
        return parent, name, number

    def _forget_unreachable(self) -> None:
        """Remove inodes without a name and without an open file."""
        reached, waiting = set(self._open), [ROOT]
        while waiting:
            number = waiting.pop()
            reached.add(number)
            node = self._nodes[number]
            if isinstance(node, _Directory):
                waiting.extend(node.all_numbers() - reached)
        for number in [one for one in self._nodes if one not in reached]:
            gone = self._nodes.pop(number)
            if isinstance(gone, File):
                gone.content.remove()


def _error(code: int, what: str) -> OSError:
    return OSError(code, os.strerror(code), what)
