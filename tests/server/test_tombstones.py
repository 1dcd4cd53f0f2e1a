"""The leader deletes old tombstones, however recent its election is."""

from unittest.mock import AsyncMock, Mock

from raftreg.core import commands
from raftreg.core.commands import KVOp, KVVerb
from raftreg.raft.api import Role, Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import ManualClock, new_id
from raftreg.server.machine import RegistryMachine
from raftreg.server.upkeep import Upkeep


async def test_elections_do_not_delay_the_deletion_of_tombstones():
    machine, clock = RegistryMachine(), ManualClock()
    replica = InMemoryReplica(Server(id="1", name="s1", address="127.0.0.1:8300"), machine, clock)
    access, quota = Mock(next_command=lambda: None), Mock(versions_bytes_max=1)
    upkeep = Upkeep(replica, machine, clock, new_id, AsyncMock(), access, quota)
    for verb in (KVVerb.SET, KVVerb.DELETE):
        machine.apply(commands.encode(KVOp(verb=verb, key="k")), 0)
    for minute in range(0, 20, 5):
        for role in (Role.FOLLOWER, Role.LEADER):
            upkeep._role_changed(role, replica.status().term)
            await upkeep._step()
        assert bool(machine.state.kv.tombstones) is (minute < 15)
        clock.advance(300)
