"""The request ids of a token end some time after that token."""

from unittest.mock import Mock

import pytest

from raftreg.core import commands, levels
from raftreg.core.access.commands import AclTokenDelete, AclTokenSet
from raftreg.core.access.records import AclToken, hash_secret
from raftreg.core.commands import KVOp, KVVerb
from raftreg.raft.cluster_clock import ClusterClock
from raftreg.raft.dedup import owned
from raftreg.raft.entries import Batch, Proposal, encode_batch
from raftreg.raft.metrics import NodeMetrics
from raftreg.raft.replicated_state import ReplicatedState
from raftreg.raft.snapshots.chunks import LoadedSnapshot, snapshot_chunks
from raftreg.server.machine import RegistryMachine

DELETED, KEPT = (f"{digit * 8}-0000-4000-8000-000000000000" for digit in "de")
LASTING = {KEPT, "", "-", "login", "datacenter:west"}
WRITE = KVOp(verb=KVVerb.SET, key="k", value=b"")


def new_state(level):
    machine = RegistryMachine()
    machine.raise_level(level)
    return ReplicatedState(machine, ClusterClock(lambda: 0.0), Mock(), NodeMetrics())


def apply(state, minute, command, owner="", sequence=1):
    proposal = Proposal(owned(owner, "client"), sequence, 0, commands.encode(command))
    state.apply_batch(0, encode_batch(Batch(minute * 60_000, [proposal])))


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("level", "last_minute"), [(levels.NEWEST, 10), (3, 29)])
def test_only_the_requests_of_a_deleted_token_are_forgotten(level, last_minute, restarts):
    state = new_state(level)
    for name in (DELETED, KEPT):
        token = AclToken(accessor=name, secret_hash=hash_secret(name))
        apply(state, 0, AclTokenSet(token=token), name)
    for owner in LASTING:
        apply(state, 0, WRITE, owner)
    apply(state, 0, AclTokenDelete(accessors=(DELETED,)), sequence=2)
    for minute in range(1, 30):
        if restarts:
            chunks, state = snapshot_chunks(*state.capture()), new_state(levels.FIRST)
            state.restore(LoadedSnapshot(Mock(), chunks))
        apply(state, minute, WRITE)
        owners = {row.proposer.rpartition("/")[0] for row in state.capture()[1]}
        assert owners == (LASTING | {DELETED} if minute <= last_minute else LASTING), minute
