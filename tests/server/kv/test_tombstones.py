"""The leader deletes old tombstones, however recent its election is."""

from raftreg.raft.api import Role
from raftreg.server.kv import tombstones


async def test_elections_do_not_delay_the_deletion_of_tombstones(timed):
    for method in ("PUT", "DELETE"):
        await timed.json(method, "/v1/kv/k")
    timed.advance(tombstones.MARK_EVERY_S)
    for minute in range(0, 20, 5):
        timed.become(Role.FOLLOWER, Role.LEADER)
        await timed.keep_up()
        assert bool(timed.machine.state.kv.tombstones) is (minute < 15)
        timed.advance(300)
