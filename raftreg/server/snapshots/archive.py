"""Snapshot archives: a gzipped tar of meta.json, state.bin and SHA256SUMS.

The layout is that of Consul's archives
(https://github.com/hashicorp/consul/blob/v1.8.0/snapshot/archive.go), so that Consul's clients can
verify them; `state.bin` has our own format. The files of `authority_dir` are a field of meta.json:
Consul refuses a further member, but ignores a further field.

These functions block, so they run in a thread. They copy from file to file in limited memory.
"""

import asyncio
import gzip
import hashlib
import tarfile
import threading
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, cast

import msgspec

from raftreg.config.authority import AUTHORITY_FILE_BYTES_MAX, AUTHORITY_FILES
from raftreg.core.snapshots.decoding import SnapshotError, header, summary
from raftreg.core.snapshots.layout import FORMAT
from raftreg.core.snapshots.source import Source
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.runtime.clock import pause as pause_thread

if TYPE_CHECKING:  # commands read archives without PySyncObj
    from raftreg.raft.api import ReplicaStatus

COPY_BYTES = 256 * 1024
#: Has room for all files of `authority_dir` in base64.
META_BYTES_MAX = 2 << 20
COMPRESS_LEVEL = 1
# `consul snapshot save` accepts no data after these two blocks. Python's TarFile would add zeros
# up to a multiple of 10,240 bytes.
_END = bytes(2 * tarfile.BLOCKSIZE)
#: First bytes of Consul's state.bin: a msgpack map with one key.
_CONSUL = b"\x81\xa9LastIndex"
_META, _STATE, _SUMS = "meta.json", "state.bin", "SHA256SUMS"
_AUTHORITY = "RaftregAuthority"
_FILE_STATE_BYTES_MAX = 64 << 30
#: A thread sleeps this long after each chunk, so that the event loop gets the interpreter's lock.
_PAUSE_S = 0.0005


class Meta(msgspec.Struct, frozen=True, kw_only=True):
    """Description of an archive.

    Attributes:
        id: Id of the snapshot, made of term, index and time.
        index, term: Raft index and term of the snapshot.
        time_s: Wall time in seconds since the epoch, for information.
        servers: Members of the cluster, as (id, address).
    """

    id: str
    index: int
    term: int
    time_s: float
    servers: tuple[tuple[str, str], ...]

    @property
    def file_time_s(self) -> int:
        """The time within the range that gzip can store, whatever the clock says."""
        return min(max(int(self.time_s), 0), 2**32 - 1)

    @staticmethod
    def of(status: ReplicaStatus, now_s: float) -> Meta:
        """Describe the state of a server. Call it in the same step as `machine.snapshot`."""
        return Meta(
            id=f"{status.term}-{status.applied_index}-{round(now_s * 1000)}",
            index=status.applied_index,
            term=status.term,
            time_s=now_s,
            servers=tuple((server.id, server.address) for server in status.servers),
        )


def write_archive(
    chunks: Iterable[bytes],
    meta: Meta,
    state: IO[bytes],
    out: IO[bytes],
    authority: Mapping[str, bytes] | None = None,
    pause: Callable[[], None] = lambda: None,
) -> int:
    """Write an archive.

    Args:
        chunks: Content of state.bin.
        meta: Description.
        state: Empty temporary file for state.bin.
        out: File for the archive.
        authority: Files of the server's `authority_dir` by name, if it has any.
        pause: Called after each chunk. It may raise an error to end the work.

    Returns:
        Size of the archive in bytes.
    """
    digest = hashlib.sha256()
    for chunk in paced(chunks, pause):
        digest.update(chunk)
        state.write(chunk)
    size_bytes = state.tell()
    state.seek(0)
    meta_bytes = msgspec.json.encode(
        _meta_json(meta, size_bytes) | ({_AUTHORITY: authority} if authority else {})
    )
    sums = (
        f"{hashlib.sha256(meta_bytes).hexdigest()}  meta.json\n{digest.hexdigest()}  state.bin\n"
    ).encode()
    mtime_s = meta.file_time_s
    with gzip.GzipFile(
        fileobj=out, mode="wb", compresslevel=COMPRESS_LEVEL, mtime=mtime_s
    ) as packed:
        _add(packed, _META, [meta_bytes], len(meta_bytes), mtime_s)
        _add(
            packed,
            _STATE,
            paced(iter(lambda: state.read(COPY_BYTES), b""), pause),
            size_bytes,
            mtime_s,
        )
        _add(packed, _SUMS, [sums], len(sums), mtime_s)
        packed.write(_END)
    return out.tell()


def paced(chunks: Iterable[bytes], pause: Callable[[], None]) -> Iterator[bytes]:
    """Yield the chunks, and call `pause` after each."""
    for chunk in chunks:
        yield chunk
        pause()


async def in_thread[T](work: Callable[[Callable[[], None]], T]) -> T:
    """Call `work` in a thread. Its argument pauses, and ends the thread after a cancellation."""
    is_over = threading.Event()

    def paused() -> None:
        if is_over.is_set():
            raise asyncio.CancelledError
        pause_thread(_PAUSE_S)

    try:
        return await asyncio.to_thread(work, paused)
    finally:
        is_over.set()


class _Member(msgspec.Struct):
    ID: str
    Address: str


def members_in(meta: Mapping[str, Any]) -> dict[str, str]:
    """Return the Raft addresses of the servers in meta.json by id; empty if it lists none."""
    try:
        members = msgspec.convert(meta["Configuration"]["Servers"], list[_Member])
    except KeyError, TypeError, msgspec.ValidationError:
        return {}
    return {member.ID: member.Address for member in members}


def _meta_json(meta: Meta, size_bytes: int) -> dict[str, Any]:
    """Return the content of meta.json, in the format of Consul's Raft library."""
    return {
        "Version": 1,
        "ID": meta.id,
        "Index": meta.index,
        "Term": meta.term,
        "Peers": None,
        "Configuration": {
            "Servers": [
                {"Suffrage": 0, "ID": server_id, "Address": address}
                for server_id, address in meta.servers
            ]
        },
        "ConfigurationIndex": 0,
        "Size": size_bytes,
    }


def _add(tar: gzip.GzipFile, name: str, data: Iterable[bytes], size: int, mtime_s: int) -> None:
    """Write a tar member: header, data, and zeros up to the next block."""
    member = tarfile.TarInfo(name)
    member.size, member.mode, member.mtime = size, 0o600, mtime_s
    tar.write(member.tobuf(tarfile.GNU_FORMAT))
    for chunk in data:
        tar.write(chunk)
    tar.write(bytes(-size % tarfile.BLOCKSIZE))


class BadArchive(InvalidRequest):
    """A file is not a snapshot archive, or it is damaged.

    Args:
        message: The cause, as the API reports it.
        of_file: The cause, to follow the name of the file.
    """

    def __init__(self, message: str, of_file: str) -> None:
        super().__init__(f"snapshot: {message}")
        self.of_file = of_file


class Verified(msgspec.Struct, frozen=True):
    """An archive whose checksums are right.

    Attributes:
        meta: Content of meta.json, which may hold private keys.
        saved_s: Time of its newest member, in seconds since the epoch.
        state_bytes: Size of state.bin.
        state_sha256: SHA-256 of state.bin in hex.
    """

    meta: bytes
    saved_s: float
    state_bytes: int
    state_sha256: str

    def fields(self) -> dict[str, Any]:
        """Return the fields of meta.json; empty if it is no JSON object."""
        try:
            return msgspec.json.decode(self.meta, type=dict[str, Any])
        except msgspec.DecodeError, ValueError, RecursionError:
            return {}


def verify_archive(
    archive: IO[bytes],
    bytes_max: int,
    read_state: Callable[[Iterator[bytes]], object] | None = None,
) -> Verified:
    """Verify the members and the checksums of an archive.

    Args:
        archive: The archive, at its start.
        bytes_max: Size limit of state.bin.
        read_state: Gets the chunks of state.bin, before they are verified.

    Raises:
        BadArchive: It is no snapshot archive, it is damaged, or a checksum is wrong.
        TooLarge: The unpacked data is over the limit.
        OSError: The file can't be read.
    """
    digests: dict[str, str] = {}
    small: dict[str, bytes] = {}
    members: dict[str, tarfile.TarInfo] = {}
    try:
        for member, data in _members(archive, bytes_max):
            members[member.name] = member
            if member.name == _STATE:
                digests[_STATE] = _digest(data, read_state)
            else:
                small[member.name] = data.read()
                digests[member.name] = hashlib.sha256(small[member.name]).hexdigest()
    except (gzip.BadGzipFile, zlib.error, EOFError, tarfile.TarError, ValueError) as error:
        raise BadArchive(
            f"the archive can't be read: {error}", f" is not a complete snapshot archive: {error}"
        ) from error
    _compare(digests, small.get(_SUMS, b""))
    saved_s = max(member.mtime for member in members.values())
    return Verified(small[_META], saved_s, members[_STATE].size, digests[_STATE])


@dataclass(frozen=True, kw_only=True)
class Backup[T]:
    """Contents of a verified archive.

    Attributes:
        state: Result of decoding state.bin.
        state_bytes: Size of state.bin.
        meta: Content of meta.json, without `authority`.
        saved_s: Time of the backup, in seconds since the epoch.
        authority: Files of the server's `authority_dir` by name; empty if it had none.
    """

    state: T
    state_bytes: int
    meta: dict[str, Any]
    saved_s: float
    authority: dict[str, bytes] = field(repr=False)


def read_backup[T](path: Path, decode: Callable[[Iterator[bytes]], T]) -> Backup[T]:
    """Read and verify an archive in a file.

    Args:
        path: The file.
        decode: Gets the chunks of state.bin, and may raise `SnapshotError`: `snapshot.restore`,
            `snapshot.summary` or `list`. Its result is returned only if the checksums are right.

    Raises:
        InvalidRequest: The file is no archive, is damaged, or is of Consul or of a later version.
            The text names the file.
        OSError: The file can't be read.
    """
    states: list[T] = []
    refusals: list[str] = []

    def read_state(chunks: Iterator[bytes]) -> None:
        try:
            states.append(decode(chunks))
        except SnapshotError as error:  # reported later: the cause may be damage
            refusals.append(error.message)

    try:
        with path.open("rb") as file:
            found = verify_archive(file, _FILE_STATE_BYTES_MAX, read_state)
        meta = msgspec.json.decode(found.meta, type=dict[str, Any])
        authority = _authority(meta.pop(_AUTHORITY, {}))
    except BadArchive as error:
        raise InvalidRequest(f"{path}{error.of_file}") from None
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"{path}: meta.json can't be read: {error}") from None
    if refusals:
        raise InvalidRequest(
            f"{path} is undamaged, but can't be read here: {refusals[0]}. Snapshots of Consul "
            "can't be restored; `consul kv export` and `raftreg kv import` move keys"
        )
    return Backup(
        state=states[0],
        state_bytes=found.state_bytes,
        meta=meta,
        saved_s=found.saved_s,
        authority=authority,
    )


def _authority(encoded: object) -> dict[str, bytes]:
    """Decode the files of `authority_dir`. Unknown names, as of a later version, are left out.

    Raises:
        msgspec.ValidationError, ValueError: The field is invalid, or a file is too large.
    """
    files = msgspec.convert(encoded, dict[str, bytes])
    if any(len(data) > AUTHORITY_FILE_BYTES_MAX for data in files.values()):
        raise ValueError(f"a file of the CAs is larger than {AUTHORITY_FILE_BYTES_MAX} bytes")
    return {name: files[name] for name in AUTHORITY_FILES if name in files}


def extract_state(archive: IO[bytes], state: IO[bytes], bytes_max: int) -> Verified:
    """Verify an archive, and write its state.bin to an empty file.

    Raises:
        InvalidRequest, TooLarge: See `verify_archive`.
    """
    try:
        found = verify_archive(archive, bytes_max, state.writelines)
    except OSError as error:
        raise InvalidRequest(f"snapshot: the archive can't be read: {error}") from error
    state.seek(0)
    return found


def source_of(state: IO[bytes], pause: Callable[[], None]) -> Source:
    """Read a state.bin, and leave the file at its start. Raises `SnapshotError`."""
    found = summary(paced(iter(lambda: state.read(COPY_BYTES), b""), pause))
    state.seek(0)
    return found.source


def check_format(state: IO[bytes]) -> None:
    """Refuse a state.bin of another program or a later version, before it is replicated.

    Args:
        state: The file, at its start, where it is left.

    Raises:
        SnapshotError: This version can't read the format.
    """
    if state.read(len(_CONSUL)) == _CONSUL:
        raise SnapshotError(
            "this snapshot holds Consul's own state, which raftreg can't read; to move the keys, "
            "use `consul kv export` and `raftreg kv import`"
        )
    state.seek(0)
    found = header(iter(lambda: state.read(COPY_BYTES), b""))
    if found.format != FORMAT:
        raise SnapshotError(f"format {found.format} is not supported (supported: {FORMAT})")
    state.seek(0)


class _Bounded:
    """A reader with a size limit, since a small archive may unpack to a huge file."""

    def __init__(self, inner: gzip.GzipFile, bytes_max: int) -> None:
        self._inner = inner
        self._left = bytes_max

    def read(self, size: int = -1) -> bytes:
        """Read at most `COPY_BYTES`.

        Raises:
            TooLarge: The limit is exceeded.
        """
        data = self._inner.read(min(size, COPY_BYTES) if size >= 0 else COPY_BYTES)
        self._left -= len(data)
        if self._left < 0:
            raise TooLarge("snapshot: the unpacked archive is over the size limit")
        return data


def _members(archive: IO[bytes], bytes_max: int) -> Iterator[tuple[tarfile.TarInfo, IO[bytes]]]:
    """Yield header and content of each member. Raises `BadArchive` for an unexpected one."""
    expected = {_META, _STATE, _SUMS}
    # Not tarfile's own "r|gz", which raises TypeError for a truncated gzip header.
    packed = gzip.GzipFile(fileobj=archive, mode="rb")
    # tarfile's streaming mode needs no more of a file than `read`.
    readable = cast("IO[bytes]", _Bounded(packed, bytes_max + 2 * META_BYTES_MAX))
    with packed, tarfile.open(fileobj=readable, mode="r|") as tar:
        for member in tar:
            name = member.name[:64]
            data = tar.extractfile(member) if member.isfile() else None
            if name not in expected or data is None:
                raise BadArchive(
                    f"unexpected member {name!r}", f": {name!r} does not belong in a snapshot"
                )
            if name != _STATE and member.size > META_BYTES_MAX:
                raise BadArchive(f"{name} is too large", f": {name} is too large")
            expected.remove(name)
            yield member, data


def _digest(data: IO[bytes], read: Callable[[Iterator[bytes]], object] | None) -> str:
    """Return the SHA-256 of all data in hex; `read` may consume any part of it meanwhile."""
    digest = hashlib.sha256()

    def chunks() -> Iterator[bytes]:
        while chunk := data.read(COPY_BYTES):
            digest.update(chunk)
            yield chunk

    if read is not None:
        read(chunks())
    deque(chunks(), maxlen=0)
    return digest.hexdigest()


def _compare(digests: Mapping[str, str], sums: bytes) -> None:
    """Compare digests with the lines `HEX  NAME` of SHA256SUMS. Raises `BadArchive`."""
    lines = (line.split(None, 1) for line in sums.decode("ascii", "replace").splitlines())
    expected = {pair[1].strip(): pair[0].lower() for pair in lines if len(pair) == 2}
    for name in (_META, _STATE):
        if name not in digests:
            raise BadArchive(
                f"the archive holds no {name}", f" is not a snapshot archive: it holds no {name}"
            )
        if digests[name] != expected.get(name):
            raise BadArchive(
                f"the SHA-256 of {name} differs from {_SUMS}",
                f" is damaged: {name} does not match its digest"
                if name in expected
                else f" is not a snapshot archive: {_SUMS} does not name {name}",
            )
