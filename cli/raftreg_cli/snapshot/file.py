"""Snapshot archives: a gzip tar of meta.json, state.bin and SHA256SUMS, as Consul's."""

from __future__ import annotations

import gzip
import hashlib
import tarfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, Any

import click
import msgspec

from raftreg.core import snapshot
from raftreg.errors import InvalidRequest
from raftreg_cli.durations import duration_text

META = "meta.json"
STATE = "state.bin"
SUMS = "SHA256SUMS"
_CHUNK_BYTES = 64 * 1024
_SMALL_BYTES_MAX = 1 << 20
_STATE_BYTES_MAX = 64 << 30
_MEMBERS_MAX = 16


class Label(msgspec.Struct, frozen=True):
    """Metadata of a snapshot.

    Attributes:
        meta: Content of meta.json.
        saved_s: Time of the snapshot, in seconds since the Unix epoch.
    """

    meta: dict[str, Any]
    saved_s: float

    @property
    def index(self) -> int | None:
        """Index of the registry at the time of the snapshot; None when it is missing."""
        return self.meta.get("Index")

    def text(self, now_s: float) -> str:
        """Describe index and age for people."""
        if not 0 < self.saved_s <= now_s + 1:
            return f"index {self.index}, of unknown age"
        saved = datetime.fromtimestamp(self.saved_s, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
        return (
            f"index {self.index}, saved {saved}, {duration_text(max(now_s - self.saved_s, 0))} ago"
        )


class Contents(msgspec.Struct, frozen=True):
    """Contents of an archive.

    Attributes:
        label: Its metadata.
        tables: Number of rows and bytes by table.
        state_bytes: Size of state.bin.
    """

    label: Label
    tables: dict[str, snapshot.TableSummary]
    state_bytes: int


def verify(path: Path) -> Label:
    """Check the digests of an archive and return its metadata.

    Raises:
        InvalidRequest: The file is not a snapshot archive, or damaged; the text says where.
        click.FileError: The file can't be read.
    """
    digests: dict[str, str] = {}
    small: dict[str, bytes] = {}
    saved_s = 0.0
    with _archive(path) as archive:
        for member, file in _members(path, archive):
            name, size = member.name, member.size
            saved_s = max(saved_s, member.mtime)
            if name == STATE:
                digests[name] = _digest(_chunks(file))
                continue
            if size > _SMALL_BYTES_MAX:
                raise InvalidRequest(f"{path}: {name} is too large")
            small[name] = file.read()
            digests[name] = hashlib.sha256(small[name]).hexdigest()
    _compare(path, digests, small.get(SUMS, b""))
    try:
        return Label(msgspec.json.decode(small[META], type=dict[str, Any]), saved_s)
    except msgspec.DecodeError as problem:
        raise InvalidRequest(f"{path}: {META} can't be read: {problem}") from None


def inspect(path: Path) -> Contents:
    """Check an archive and return its contents.

    Raises:
        InvalidRequest: As in `verify`, or the state has the format of another program.
        click.FileError: The file can't be read.
    """
    label = verify(path)
    with _archive(path) as archive:
        for member, file in _members(path, archive):
            if member.name == STATE:
                return Contents(label, _summary(path, file), member.size)
    raise InvalidRequest(f"{path} holds no {STATE}")


def _summary(path: Path, state: IO[bytes]) -> dict[str, snapshot.TableSummary]:
    """Return the size of each table in state.bin. Another program's format is an InvalidRequest."""
    try:
        return snapshot.summary(_chunks(state))
    except snapshot.SnapshotError as problem:
        raise InvalidRequest(
            f"{path} is undamaged, but can't be read here: {problem.message}. Snapshots of Consul "
            "can't be restored; `consul kv export` and `raftreg kv import` move keys"
        ) from None


@contextmanager
def _archive(path: Path) -> Iterator[tarfile.TarFile]:
    """Open an archive. Errors while it is read in the block name the file; see `verify`."""
    try:
        # Not tarfile's own "r|gz", which raises TypeError for a truncated gzip header.
        with gzip.open(path) as plain, tarfile.open(fileobj=plain, mode="r|") as archive:
            yield archive
    except (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile) as problem:
        raise InvalidRequest(f"{path} is not a complete snapshot archive: {problem}") from None
    except OSError as problem:
        raise click.FileError(str(path), problem.strerror or str(problem)) from None


def _members(path: Path, archive: tarfile.TarFile) -> Iterator[tuple[tarfile.TarInfo, IO[bytes]]]:
    """Yield header and content of each file. Nothing is unpacked to disk."""
    for count, member in enumerate(archive):
        file = archive.extractfile(member) if member.isfile() else None
        if file is None or count >= _MEMBERS_MAX or member.size > _STATE_BYTES_MAX:
            raise InvalidRequest(f"{path}: {member.name!r} does not belong in a snapshot")
        yield member, file


def _chunks(file: IO[bytes]) -> Iterator[bytes]:
    while chunk := file.read(_CHUNK_BYTES):
        yield chunk


def _digest(chunks: Iterator[bytes]) -> str:
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(chunk)
    return digest.hexdigest()


def _compare(path: Path, digests: dict[str, str], sums: bytes) -> None:
    """Compare the digests against the lines `HEX  NAME` of SHA256SUMS."""
    lines = (line.split(None, 1) for line in sums.decode("ascii", "replace").splitlines())
    expected = {pair[1].strip(): pair[0] for pair in lines if len(pair) == 2}
    for name in (META, STATE):
        if name not in digests:
            raise InvalidRequest(f"{path} is not a snapshot archive: it holds no {name}")
        if name not in expected:
            raise InvalidRequest(f"{path} is not a snapshot archive: {SUMS} does not name {name}")
        if digests[name] != expected[name]:
            raise InvalidRequest(f"{path} is damaged: {name} does not match its digest")
