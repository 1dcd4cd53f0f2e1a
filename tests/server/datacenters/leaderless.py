"""Turns the only server of a site into the last one of a cluster that has lost its quorum."""

from raftreg.errors import NoLeader
from raftreg.raft import memory_replica
from raftreg.raft.api import ReplicaStatus, Role


def lose_leader(site, monkeypatch):
    """Let the server confirm nothing from now on, with a state that is a minute old."""
    replica = site.replica

    def status(**fields):
        if fields["servers"][0] is replica._server:
            fields |= {"role": Role.FOLLOWER, "leader_id": None, "leader_contact_age_s": 60.0}
        return ReplicaStatus(**fields)

    async def refuse(*_, **__):
        raise NoLeader

    monkeypatch.setattr(memory_replica, "ReplicaStatus", status)  # parts keep the bound method
    replica.read_index = replica.propose = replica.ask_leader = refuse
    replica.state_age_s = lambda: 60.0
    for changed in replica._role_changed:
        changed(Role.FOLLOWER, replica.TERM)
