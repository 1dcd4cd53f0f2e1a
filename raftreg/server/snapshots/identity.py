"""Tells whose snapshot a restore has (ADR 31). Pure."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from raftreg.core.datacenters.directory import ALONE, directory_of
from raftreg.core.snapshots.lineage import lineage_in
from raftreg.core.snapshots.source import Source
from raftreg.core.state import State
from raftreg.model import ConfigEntry
from raftreg.schema.snapshots import ClusterJson
from raftreg.server.snapshots.archive import members_in

if TYPE_CHECKING:  # commands read archives without PySyncObj
    from raftreg.raft.api import ReplicaStatus


def running_cluster(state: State, status: ReplicaStatus) -> ClusterJson:
    """Describe the cluster of a server."""
    servers = status.servers
    return _cluster(state.config, (each.name for each in servers), (each.id for each in servers))


def saved_cluster(source: Source, meta: Mapping[str, Any]) -> ClusterJson:
    """Describe the cluster of a snapshot, which has this content of meta.json."""
    return _cluster(source.entries, source.servers, members_in(meta))


def _cluster(
    entries: Mapping[tuple[str, str], ConfigEntry], names: Iterable[str], ids: Iterable[str]
) -> ClusterJson:
    lineage, directory = lineage_in(entries), ALONE
    with suppress(msgspec.ValidationError):  # a file may have any entry
        directory = directory_of(entries)
    return ClusterJson(
        id=lineage.id,
        name=directory.name,
        servers=tuple(sorted(names)),
        marks=tuple(filter(None, (lineage.id, *ids, *lineage.replaces))),
        datacenters=tuple(sorted(directory.peers)),
    )
