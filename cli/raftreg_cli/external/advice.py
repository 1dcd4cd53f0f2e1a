"""Sentences by which other commands point to `raftreg external`. They never fail a command."""

from __future__ import annotations

import shlex
from contextlib import suppress

from raftreg.client.options import Read, segment
from raftreg.core.changes import fold
from raftreg.errors import RaftregError
from raftreg.model import OUTSIDE_NODE_PREFIX
from raftreg_cli.call import Call
from raftreg_cli.config.editing import entry_of
from raftreg_cli.external.plan import ENTRY, has_agent


async def removal(call: Call, node: str) -> str:
    """Name the command that removes the node of an outside service; "" for another node."""
    name = fold(node).removeprefix(OUTSIDE_NODE_PREFIX)
    with suppress(RaftregError):
        if name != fold(node) and not call.client.datacenter and await _is_listed(call, name):
            command = f"raftreg external remove {shlex.quote(name)}"
            return f"{name} is an outside service: `{command}` removes it with its entry."
    return ""


async def unenforced(call: Call, service: str, read: Read) -> str:
    """Say that no proxy applies the intentions of a service; "" if one does, or it is unknown."""
    with suppress(RaftregError):
        rows = await call.get(f"/v1/health/service/{segment(service)}", **read.params())
        if not rows or await call.get(f"/v1/health/connect/{segment(service)}", **read.params()):
            return ""
        text = f"No instance of {service} has a sidecar that enforces this."
        if not await _is_listed(call, service, read):
            add = f"raftreg external add {shlex.quote(service)} URL"
            if any(has_agent(row["Node"]) for row in rows):
                return text
            return f"{text} After `{add}`, the sidecars of its callers do."
    return ""


async def _is_listed(call: Call, service: str, read: Read | None = None) -> bool:
    entry = await entry_of(call, *ENTRY, read)
    return any(fold(each["Name"]) == fold(service) for each in entry.get("Services", ()))
