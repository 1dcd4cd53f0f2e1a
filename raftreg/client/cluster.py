"""Transactions and cluster operations: `client.txn`, `.status`, `.operator`, `.snapshot`."""

import base64
from collections.abc import AsyncIterable, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from raftreg.client import records
from raftreg.client.options import DEFAULT_READ, Read, Value, flag, value_bytes
from raftreg.client.records import RestoreReport, TxnOutcome
from raftreg.client.requester import Requester
from raftreg.client.stream import Stream


class TxnAPI:
    """Several operations that take effect together or not at all."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def run(self, operations: Sequence[dict[str, Any]]) -> TxnOutcome:
        """Run a transaction of Consul's JSON operations, at most 64 (see `kv_op`)."""
        response = await self._client.request(
            "PUT", "/v1/txn", json=list(operations), accept=(200, 409)
        )
        return records.txn_outcome(response)


def kv_op(
    verb: str,
    key: str,
    value: Value | None = None,
    *,
    index: int | None = None,
    session: str = "",
    flags: int = 0,
    ttl_s: float | None = None,
) -> dict[str, Any]:
    """Return a KV operation for `TxnAPI.run`.

    Verbs and fields are Consul's, except `ttl_s` and the verb "renew", which are raftreg's.
    """
    fields: dict[str, Any] = {"Verb": verb, "Key": key}
    if value is not None:
        fields["Value"] = base64.b64encode(value_bytes(value)).decode()
    if index is not None:
        fields["Index"] = index
    if session:
        fields["Session"] = session
    if flags:
        fields["Flags"] = flags
    if ttl_s is not None:
        fields["TTL"] = records.duration_text(ttl_s)
    return {"KV": fields}


class StatusAPI:
    """Leader and servers of the cluster."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def leader(self) -> str:
        """Return the leader's Raft address ("host:port"); "" when there is no leader."""
        return str((await self._client.request("GET", "/v1/status/leader")).json(str))

    async def peers(self) -> list[str]:
        """Return the Raft addresses ("host:port") of all servers."""
        response = await self._client.request("GET", "/v1/status/peers")
        found: list[str] = response.json(list[str])
        return found


class RaftServer(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A server in the response of /v1/operator/raft/configuration."""

    id: str = msgspec.field(name="ID")
    node: str = ""
    address: str = ""
    leader: bool = False
    voter: bool = True


class _RaftConfiguration(msgspec.Struct, frozen=True, rename="pascal"):
    servers: tuple[RaftServer, ...] = ()
    index: int = 0


class OperatorAPI:
    """Cluster operations. Changes are not repeated when the outcome of an attempt is unknown."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def raft_configuration(self, *, stale: bool = False) -> tuple[RaftServer, ...]:
        """Return the servers of the cluster."""
        response = await self._client.request(
            "GET", "/v1/operator/raft/configuration", params={"stale": "" if stale else None}
        )
        found: _RaftConfiguration = response.json(_RaftConfiguration)
        return found.servers

    async def remove_peer(self, *, server_id: str = "", address: str = "") -> None:
        """Remove a server by its id or its "host:port"."""
        await self._client.request(
            "DELETE",
            "/v1/operator/raft/peer",
            params={"id": server_id or None, "address": address or None},
            idempotent=False,
            deadline_s=60.0,
            repeat_s=self._client.timeout_s,
        )

    async def add_peer(self, *, server_id: str, name: str, address: str) -> None:
        """Add a server; returns when it has the whole log and votes."""
        await self._client.request(
            "PUT",
            "/v1/operator/raft/add",
            params={"id": server_id, "name": name, "address": address},
            idempotent=False,
            deadline_s=90.0,
            repeat_s=self._client.timeout_s,
        )

    async def transfer_leader(self, server_id: str = "") -> dict[str, Any]:
        """Transfer leadership to this server; "": to the one with the most complete log.

        Returns:
            A JSON object with the new leader in the field `Leader`.
        """
        response = await self._client.request(
            "PUT",
            "/v1/operator/raft/transfer-leader",
            params={"id": server_id or None},
            idempotent=False,
            deadline_s=30.0,
            repeat_s=self._client.timeout_s,
        )
        found: dict[str, Any] = response.json(dict[str, Any])
        return found

    async def autopilot_health(self) -> dict[str, Any]:
        """Return the health of the servers."""
        response = await self._client.request(
            "GET",
            "/v1/operator/autopilot/health",
            accept=(200, 429),  # 429: a server is unhealthy
        )
        found: dict[str, Any] = response.json(dict[str, Any])
        return found


#: Time limit for the first byte of a snapshot, in seconds: the server compresses it first.
SNAPSHOT_PACKED_S = 60.0


class SnapshotAPI:
    """Snapshots: the whole registry as a gzip tar of meta.json, state.bin and SHA256SUMS."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    @asynccontextmanager
    async def save(
        self, *, read: Read = DEFAULT_READ, silence_s: float = 60.0
    ) -> AsyncIterator[Stream]:
        """Open a snapshot; iterate over the stream for its bytes.

        Args:
            read: Options of the read; STALE also works without a leader.
            silence_s: Longest wait for the next bytes, in seconds.
        """
        async with self._client.stream(
            "/v1/snapshot",
            params=read.params(),
            silence_s=silence_s,
            deadline_s=SNAPSHOT_PACKED_S,
            attempt_s=SNAPSHOT_PACKED_S,
            repeat_s=self._client.timeout_s,
        ) as stream:
            yield stream

    async def restore(
        self,
        data: bytes | AsyncIterable[bytes],
        *,
        keep_tokens: bool = False,
        replace_tokens: bool = False,
        replace_entries: bool = False,
        take_mesh_ca: bool = False,
        no_undo: bool = False,
        deadline_s: float = 600.0,
    ) -> RestoreReport | None:
        """Replace all data with the content of a snapshot. The client does not retry.

        Args:
            data: The snapshot.
            keep_tokens: Keep the present tokens, policies and roles, also for another cluster's
                snapshot. They stay by default, unless the cluster is empty.
            replace_tokens: Take those of the snapshot, also tokens that were deleted.
            replace_entries: Take its configuration entries, even if they end a denial or TLS.
            take_mesh_ca: Take the CA and the trust domain of the snapshot's mesh.
            no_undo: Go on even if the server can't save the present state.
            deadline_s: Time limit in seconds.

        Returns:
            The report, which names the file for an undo; None from Consul.
        """
        response = await self._client.request(
            "PUT",
            "/v1/snapshot",
            params={
                "keep-tokens": flag(keep_tokens),
                "replace-tokens": flag(replace_tokens),
                "replace-entries": flag(replace_entries),
                "take-mesh-ca": flag(take_mesh_ca),
                "no-undo": flag(no_undo),
                "report": flag(True),
            },
            data=data,
            idempotent=False,
            deadline_s=deadline_s,
        )
        return response.json(RestoreReport) if response.body else None
