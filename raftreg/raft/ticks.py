"""The part of a node's tick that an event makes due.

A write causes three ticks at each server. Elections, retries, snapshots and members rarely change
between them, so most ticks skip them.
"""

import enum
from typing import Final

from raftreg.raft.network.wire import Message


class Tick(enum.IntEnum):
    """Extent of a tick. Each one includes the lower ones."""

    #: After a read: start or repeat its round.
    READS = 1
    #: After a proposal or a sync: append, send, commit and apply entries.
    ENTRIES = 2
    #: After a timer or any other event.
    ALL = 3


_AFTER: Final = {
    "read_ping": Tick.READS,
    "read_echo": Tick.READS,
    "read_request": Tick.READS,
    "read_reply": Tick.READS,
    "append_entries": Tick.ENTRIES,
    "next_node_idx": Tick.ENTRIES,
    "apply_command": Tick.ENTRIES,
}


def tick_after(message: Message) -> Tick:
    """Return the tick that is due after a received message."""
    return Tick.ALL if "serialized" in message else _AFTER.get(message["type"], Tick.ALL)
