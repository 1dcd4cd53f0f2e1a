"""Frames for the views of agents, without a server."""

from collections.abc import Iterable

import msgspec

from raftreg.core.state import State
from raftreg.core.view.delta import CatalogDelta, encode_row
from raftreg.schema.view_frames import content_frames, reset_frame


def whole_content(state: State, epoch: str) -> list[bytes]:
    """Return the frames of a copy of a state, without the beat that completes it."""
    frames = content_frames(state.index, state.catalog, state.config, state.acl)
    return [reset_frame(state.index, epoch), *frames]


def encode_deltas(deltas: Iterable[CatalogDelta]) -> bytes:
    """Encode catalog deltas as msgpack."""
    return msgspec.msgpack.encode(list(map(encode_row, deltas)))
