"""Frames for the views of agents, without a server."""

from __future__ import annotations

from raftreg.core.state import State
from raftreg.schema.view_frames import content_frames, reset_frame


def whole_content(state: State, epoch: str) -> list[bytes]:
    """Return the frames of a copy of a state, without the beat that completes it."""
    frames = content_frames(state.index, state.catalog, state.config, state.acl)
    return [reset_frame(state.index, epoch), *frames]
