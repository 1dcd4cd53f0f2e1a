"""Ends the trust in replaced roots of the mesh, and reports the end of an imported one. Pure."""

from itertools import pairwise

from msgspec import UNSET
from msgspec.structs import replace

from raftreg.core.mesh.connect_ca import AuthoritySet, still_trusted
from raftreg.core.state import State
from raftreg.mesh.chaos.findings import ROTATE_ROOT
from raftreg.mesh.clock_offset import BACKDATED_S
from raftreg.problems import Problem
from raftreg.problems.thresholds import expiry
from raftreg.server.mesh.certificates import is_generated


def dated(command: AuthoritySet, state: State, wall_s: float) -> AuthoritySet:
    """Add the times from which replaced roots get their deadlines.

    A generated root tells when its predecessor was replaced. An imported one may be much older.
    """
    replaced_s = {
        old.id: int(new.not_before + BACKDATED_S)
        for new, old in pairwise(state.connect.roots)
        if old.trusted_until is UNSET and is_generated(new, state.connect.cluster_id)
    }
    return replace(command, now_s=int(wall_s), replaced_s=replaced_s)


def due_command(state: State, cluster_time_ms: int, wall_s: float) -> AuthoritySet | None:
    """Return the command that removes roots or sets their deadlines; None if neither is due."""
    authority = state.connect
    if authority.active is None:
        return None
    command = dated(AuthoritySet(previous=authority.active.id), state, wall_s)
    kept = still_trusted(authority.roots, command, authority.leaf_ttl_s, cluster_time_ms)
    return None if kept == authority.roots else command


def ending_root(state: State, wall_s: float) -> Problem | None:
    """Return the problem of an active root that ends soon, unless the registry renews it."""
    root = state.connect.active
    end = expiry(root.not_after, wall_s) if root else None
    if root is None or end is None or is_generated(root, state.connect.cluster_id):
        return None
    return Problem(
        "mesh_root_expiry",
        f"The imported root certificate of the mesh {end.text}. From then on, no service gets a "
        "certificate, and all calls between sidecars fail.",
        f"Run `sudo {ROTATE_ROOT}`, or import another root (docs/guides/sidecar.md).",
        warning=end.is_ahead,
    )
