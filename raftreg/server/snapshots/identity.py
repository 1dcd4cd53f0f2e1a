"""Tells whose snapshot a restore has, and decides what moves besides its data (ADR 58). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from raftreg.core.access.host_tokens import host_of, server_of
from raftreg.core.config.entries import KINDS
from raftreg.core.datacenters.directory import ALONE, directory_of
from raftreg.core.snapshots.lineage import lineage_in
from raftreg.core.snapshots.source import Source
from raftreg.core.state import State
from raftreg.errors import Conflict
from raftreg.model import SERF_HEALTH, SERVER_SERVICE, ConfigEntry, Status
from raftreg.raft.api import ReplicaStatus
from raftreg.schema.snapshots import ClusterJson
from raftreg.server.snapshots.archive import members_in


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


def is_unused(state: State) -> bool:
    """Return whether a cluster has only its servers: no keys, entries, queries or other hosts."""
    catalog = state.catalog
    return not (
        state.kv.rows
        or state.queries.rows
        or state.datacenters
        or len(catalog.nodes) > len(catalog.instances(SERVER_SERVICE))
        or any(row.name != SERVER_SERVICE for row in catalog.all_services())
        or any(kind in KINDS for kind, _ in state.config)
    )


def is_blank(state: State) -> bool:
    """Return whether a cluster is unused, has no mesh CA, and is not from `raftreg init`."""
    tokens = state.acl.tokens.values()
    return is_unused(state) and not state.connect.roots and not any(map(server_of, tokens))


def refuse_lockout(
    state: State, source: Source, caller: str, own: ClusterJson, saved: ClusterJson
) -> None:
    """Refuse the tokens of another cluster, if this one has its own.

    Args:
        state: The present state.
        source: The snapshot.
        caller: Accessor of the token that asks for the restore.
        own: This cluster.
        saved: The cluster of the snapshot.

    Raises:
        Conflict: The snapshot lacks the token of the caller, or a joined host is alive here.
    """
    takes_tokens = state.acl.is_on and source.access.bootstrap_index
    if not takes_tokens or own.is_same(saved) or is_unused(state):
        return
    token = state.acl.tokens.get(caller)
    if (token and token.secret_hash not in source.secrets) or _has_live_host(state):
        raise Conflict(
            f"the snapshot is of {saved.text()}, but this is {own.text()}; nothing was changed. "
            "Its tokens would replace those here: its operators would get access, and hosts and "
            "users here may be locked out. To copy only the data, add --keep-tokens. To take the "
            "tokens too, add --replace-tokens"
        )


def _has_live_host(state: State) -> bool:
    """Return whether a host from `raftreg init` or `join` has a valid lease."""
    names = (host_of(token) or server_of(token) for token in state.acl.tokens.values())
    leases = (state.catalog.check(name, SERF_HEALTH) for name in names)
    return any(lease and lease.status is not Status.CRITICAL for lease in leases)
