"""Snapshot archives as files: their metadata and contents, and errors that name the file."""

from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import msgspec

from raftreg.core.snapshots import decoding
from raftreg.core.snapshots.source import Source
from raftreg.errors import InvalidRequest
from raftreg.schema.snapshots import ClusterJson
from raftreg.server.snapshots.archive import Backup, read_backup
from raftreg.server.snapshots.identity import saved_cluster
from raftreg.wording import duration_text


class Label(msgspec.Struct, frozen=True):
    """Metadata of a snapshot.

    Attributes:
        meta: Content of meta.json, without the CAs.
        saved_s: Time of the snapshot, in seconds since the Unix epoch.
    """

    meta: dict[str, Any]
    saved_s: float

    @property
    def index(self) -> int | None:
        """Position in the Raft log, which is no index of the registry; None when it is missing."""
        return self.meta.get("Index")

    def text(self, now_s: float) -> str:
        """Describe index and age for people."""
        if not 0 < self.saved_s <= now_s + 1:
            return f"Raft index {self.index}, of unknown age"
        saved = datetime.fromtimestamp(self.saved_s, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
        age = duration_text(max(now_s - self.saved_s, 0))
        return f"Raft index {self.index}, saved {saved}, {age} ago"


class Contents(msgspec.Struct, frozen=True):
    """Contents of an archive.

    Attributes:
        label: Its metadata.
        state: Data format and tables of state.bin.
        state_bytes: Size of state.bin.
        authority: Names of its files of `authority_dir`.
        cluster: The cluster in which it was saved.
    """

    label: Label
    state: decoding.Summary
    state_bytes: int
    authority: tuple[str, ...]
    cluster: ClusterJson


def verify(path: Path) -> Label:
    """Check the digests of an archive and return its metadata.

    Raises:
        InvalidRequest: The file is not a snapshot archive, or damaged; the text says where.
        click.FileError: The file can't be read.
    """
    found = _read(path, lambda _: None)
    return Label(found.meta, found.saved_s)


def inspect(path: Path) -> Contents:
    """Check an archive and return its contents.

    Raises:
        InvalidRequest: As in `verify`, or the state has the format of another program.
        click.FileError: The file can't be read.
    """
    found = _read(path, decoding.summary)
    label = Label(found.meta, found.saved_s)
    cluster = saved_cluster(found.state.source, found.meta)
    return Contents(label, found.state, found.state_bytes, tuple(found.authority), cluster)


def describe(path: Path) -> tuple[Label, ClusterJson | None, bool]:
    """Do as `verify`, and add the cluster and whether the snapshot may have tokens.

    The cluster is None if only a newer server can read the state.
    """
    try:
        found = inspect(path)
    except InvalidRequest:
        return verify(path), None, True
    return found.label, found.cluster, bool(found.state.source.access.bootstrap_index)


def loss_by(new: Path, former: Path) -> str:
    """Describe a file that a new snapshot would replace; "" for an earlier one of its cluster."""
    try:
        old_label, old = _origin(former)
    except InvalidRequest:
        return "no snapshot of raftreg, or damaged"
    label, own = _origin(new)
    if not own.is_same(old):
        return f"a snapshot of ANOTHER {old.text()}. This is {own.text()}"
    # A recovery changes the id, and may lower the index.
    if own.id and own.id == old.id and (label.index or 0) < (old_label.index or 0):
        return f"a later snapshot: it has Raft index {old_label.index}, the server {label.index}"
    return ""


def _origin(path: Path) -> tuple[Label, ClusterJson]:
    """Do as `describe`. If the state is unreadable, only its servers' ids name the cluster."""
    label, cluster, _ = describe(path)
    return label, cluster or saved_cluster(Source(), label.meta)


def _read[T](path: Path, decode: Callable[[Iterator[bytes]], T]) -> Backup[T]:
    """Verify an archive as servers do; see `verify` for the errors."""
    try:
        return read_backup(path, decode)
    except OSError as problem:
        raise click.FileError(str(path), problem.strerror or str(problem)) from None
