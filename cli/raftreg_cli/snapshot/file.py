"""Snapshot archives as files: their metadata and contents, and errors that name the file."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import msgspec

from raftreg.core import snapshot
from raftreg.errors import InvalidRequest
from raftreg.server.archive import BadArchive, Verified, verify_archive
from raftreg_cli.durations import duration_text

_STATE_BYTES_MAX = 64 << 30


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
        state: Data format and tables of state.bin.
        state_bytes: Size of state.bin.
    """

    label: Label
    state: snapshot.Summary
    state_bytes: int


def verify(path: Path) -> Label:
    """Check the digests of an archive and return its metadata.

    Raises:
        InvalidRequest: The file is not a snapshot archive, or damaged; the text says where.
        click.FileError: The file can't be read.
    """
    found = _read(path)
    try:
        return Label(msgspec.json.decode(found.meta, type=dict[str, Any]), found.saved_s)
    except msgspec.DecodeError as problem:
        raise InvalidRequest(f"{path}: meta.json can't be read: {problem}") from None


def inspect(path: Path) -> Contents:
    """Check an archive and return its contents.

    Raises:
        InvalidRequest: As in `verify`, or the state has the format of another program.
        click.FileError: The file can't be read.
    """
    label = verify(path)
    summaries: list[snapshot.Summary] = []
    try:
        found = _read(path, lambda chunks: summaries.append(snapshot.summary(chunks)))
    except snapshot.SnapshotError as problem:
        raise InvalidRequest(
            f"{path} is undamaged, but can't be read here: {problem.message}. Snapshots of Consul "
            "can't be restored; `consul kv export` and `raftreg kv import` move keys"
        ) from None
    return Contents(label, summaries[0], found.state_bytes)


def _read(path: Path, read_state: Callable[[Iterator[bytes]], object] | None = None) -> Verified:
    """Verify an archive as servers do; see `verify` for the errors."""
    try:
        with path.open("rb") as file:
            return verify_archive(file, _STATE_BYTES_MAX, read_state)
    except BadArchive as problem:
        raise InvalidRequest(f"{path}{problem.of_file}") from None
    except OSError as problem:
        raise click.FileError(str(path), problem.strerror or str(problem)) from None
