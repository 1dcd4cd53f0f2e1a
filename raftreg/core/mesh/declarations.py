"""Declarations of the commands for the mesh's certificate authority."""

from typing import Final

from raftreg.core.changes import Changes
from raftreg.core.declaration import Declaration
from raftreg.core.mesh import connect_ca
from raftreg.core.mesh.connect_ca import AuthoritySet
from raftreg.core.results import Refused
from raftreg.core.state import State


def _authority_set(state: State, command: AuthoritySet, changes: Changes) -> bool | Refused:
    state.connect, result = connect_ca.change(
        state.connect, command, changes, index=state.index, time_ms=state.time_ms
    )
    return result


def _flaw(_: State, command: AuthoritySet) -> str:
    """Find a new authority without a cluster id, which snapshots would leave out."""
    is_first = command.root is not None and not command.previous
    return "the first root needs a cluster id" if is_first and not command.cluster_id else ""


COMMANDS: Final = (Declaration(AuthoritySet, _authority_set, flaw=_flaw),)
