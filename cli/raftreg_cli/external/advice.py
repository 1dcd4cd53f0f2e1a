"""Sentences by which other commands point to `raftreg external`. They never fail a command."""

import shlex
from contextlib import suppress

from raftreg.core.changes import fold
from raftreg.errors import RaftregError
from raftreg.model import OUTSIDE_NODE_PREFIX
from raftreg_cli.call import Call
from raftreg_cli.config.editing import entry_of
from raftreg_cli.external.plan import ENTRY


async def removal(call: Call, node: str) -> str:
    """Name the command that removes the node of an outside service; "" for another node."""
    name = fold(node).removeprefix(OUTSIDE_NODE_PREFIX)
    with suppress(RaftregError):
        if name != fold(node) and not call.client.datacenter and await _is_listed(call, name):
            command = f"raftreg external remove {shlex.quote(name)}"
            return f"{name} is an outside service: `{command}` removes it with its entry."
    return ""


async def _is_listed(call: Call, service: str) -> bool:
    entry = await entry_of(call, *ENTRY)
    return any(fold(each["Name"]) == fold(service) for each in entry.get("Services", ()))
