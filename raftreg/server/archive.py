"""Snapshot archives: a gzipped tar of meta.json, state.bin and SHA256SUMS.

The layout is that of Consul's archives
(https://github.com/hashicorp/consul/blob/v1.8.0/snapshot/archive.go), so that Consul's clients can
verify them; `state.bin` has our own format. These functions block, so they run in a thread. They
copy from file to file in limited memory.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import shutil
import tarfile
from collections.abc import Iterable
from typing import IO, Any, cast

import msgspec
import orjson

from raftreg.core.snapshot import FORMAT, SnapshotError, header
from raftreg.errors import InvalidRequest, TooLarge

COPY_BYTES = 256 * 1024
META_BYTES_MAX = 1 << 20
COMPRESS_LEVEL = 1
# `consul snapshot save` accepts no data after these two blocks. Python's TarFile would add zeros
# up to a multiple of 10,240 bytes.
_END = bytes(2 * tarfile.BLOCKSIZE)
#: First bytes of Consul's state.bin: a msgpack map with one key.
_CONSUL = b"\x81\xa9LastIndex"
_NAMES = ("meta.json", "state.bin", "SHA256SUMS")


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


def write_archive(chunks: Iterable[bytes], meta: Meta, state: IO[bytes], out: IO[bytes]) -> int:
    """Write an archive.

    Args:
        chunks: Content of state.bin.
        meta: Description.
        state: Empty temporary file for state.bin.
        out: File for the archive.

    Returns:
        Size of the archive in bytes.
    """
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(chunk)
        state.write(chunk)
    size_bytes = state.tell()
    state.seek(0)
    meta_bytes = orjson.dumps(_meta_json(meta, size_bytes))
    sums = (
        f"{hashlib.sha256(meta_bytes).hexdigest()}  meta.json\n{digest.hexdigest()}  state.bin\n"
    ).encode()
    mtime_s = int(meta.time_s)
    with gzip.GzipFile(
        fileobj=out, mode="wb", compresslevel=COMPRESS_LEVEL, mtime=mtime_s
    ) as packed:
        _add(packed, "meta.json", io.BytesIO(meta_bytes), len(meta_bytes), mtime_s)
        _add(packed, "state.bin", state, size_bytes, mtime_s)
        _add(packed, "SHA256SUMS", io.BytesIO(sums), len(sums), mtime_s)
        packed.write(_END)
    return out.tell()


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


def _add(tar: gzip.GzipFile, name: str, data: IO[bytes], size: int, mtime_s: int) -> None:
    """Write a tar member: header, data, and zeros up to the next block."""
    member = tarfile.TarInfo(name)
    member.size, member.mode, member.mtime = size, 0o600, mtime_s
    tar.write(member.tobuf(tarfile.GNU_FORMAT))
    shutil.copyfileobj(data, tar, COPY_BYTES)
    tar.write(bytes(-size % tarfile.BLOCKSIZE))


def extract_state(archive: IO[bytes], state: IO[bytes], bytes_max: int) -> str:
    """Verify an archive and write its state.bin to a file.

    Args:
        archive: The archive, at its start.
        state: Empty file for state.bin.
        bytes_max: Size limit of state.bin.

    Returns:
        SHA-256 of state.bin in hex.

    Raises:
        InvalidRequest: It is no snapshot archive, it is damaged, or a checksum is wrong.
        TooLarge: The unpacked data is over the limit.
    """
    found: dict[str, str] = {}
    sums: dict[str, str] = {}
    try:
        packed = gzip.GzipFile(fileobj=archive, mode="rb")
        # tarfile's streaming mode needs no more of a file than `read`.
        readable = cast("IO[bytes]", _Bounded(packed, bytes_max + 2 * META_BYTES_MAX))
        with packed, tarfile.open(fileobj=readable, mode="r|") as tar:
            for member in tar:
                data = tar.extractfile(member)
                if member.name not in _NAMES or data is None:
                    raise InvalidRequest(f"snapshot: unexpected member {member.name[:64]!r}")
                if member.name == "SHA256SUMS":
                    sums = _read_sums(data.read(META_BYTES_MAX))
                else:
                    sink = state if member.name == "state.bin" else None
                    found[member.name] = _copy(data, sink)
    except (OSError, EOFError, tarfile.TarError, ValueError) as error:
        raise InvalidRequest(f"snapshot: the archive can't be read: {error}") from error
    for name in ("meta.json", "state.bin"):
        if name not in found:
            raise InvalidRequest(f"snapshot: the archive holds no {name}")
        if sums.get(name) != found[name]:
            raise InvalidRequest(f"snapshot: the SHA-256 of {name} differs from SHA256SUMS")
    state.seek(0)
    return found["state.bin"]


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


def _copy(data: IO[bytes], out: IO[bytes] | None) -> str:
    """Copy to `out`, if it is given, and return the SHA-256 of the data in hex."""
    digest = hashlib.sha256()
    while chunk := data.read(COPY_BYTES):
        digest.update(chunk)
        if out is not None:
            out.write(chunk)
    return digest.hexdigest()


def _read_sums(text: bytes) -> dict[str, str]:
    """Parse lines of the form `<hex>  <name>`."""
    sums: dict[str, str] = {}
    for line in text.decode("ascii").splitlines():
        digest, _, name = line.partition("  ")
        sums[name.strip()] = digest.strip().lower()
    return sums
