"""Lets days pass for the leader's upkeep of mesh roots, and for nothing else."""

from raftreg.server.mesh import root_upkeep
from raftreg.server.mesh.root_expiry import due_command


def let_roots_age(monkeypatch, days):
    def later(state, cluster_time_ms, wall_s):
        return due_command(state, cluster_time_ms, wall_s + days * 86_400)

    monkeypatch.setattr(root_upkeep, "due_command", later)
