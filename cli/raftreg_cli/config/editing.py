"""Reads entries into a `Draft`, and writes it; again, if another writer came first."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from random import SystemRandom
from typing import Final

import msgspec

from raftreg.client.options import Read, segment
from raftreg.core.config.entries import PROXY_DEFAULTS, SERVICE_DEFAULTS, SERVICE_INTENTIONS
from raftreg.core.config.entry_table import GLOBAL, Key
from raftreg.core.config.intentions import WILDCARD
from raftreg.errors import Conflict
from raftreg.schema.config.versions import VERSIONS_PATH, Versions
from raftreg_cli.call import Call
from raftreg_cli.config.batch import send
from raftreg_cli.config.cut_calls import try_write, warn
from raftreg_cli.config.draft import Draft, Json
from raftreg_cli.output import printable

_ATTEMPTS_MAX: Final = 20
_PAUSE_S: Final = 0.05
#: A filter may have 10,000 instructions; a pattern has up to four for each byte.
_PATTERN_BYTES_MAX: Final = 2_000


async def entry_of(call: Call, kind: str, name: str, read: Read | None = None) -> Json:
    """Return a configuration entry; empty when it does not exist."""
    path, params = f"/v1/config/{kind}/{segment(name)}", read.params() if read else {}
    response = await call.client.request("GET", path, params=params, accept=(200, 404))
    found: Json = response.json() if response.status == 200 else {}
    return found


async def entries_of(call: Call, *keys: Key) -> dict[Key, Json]:
    """Return entries, as `entry_of`."""
    return {key: await entry_of(call, *key) for key in dict.fromkeys(keys)}


def name_filter(names: Collection[str]) -> str | None:
    """Return a filter that selects at least the rows with these names, in any letter case.

    Of many names, only the beginnings fit into a filter. None if not even the first letters do.
    """
    for chars in (256, 32, 16, 8, 4, 2, 1):
        starts = {re.escape(name[:chars]) + "$" * (len(name) < chars) for name in names}
        pattern = msgspec.json.encode(f"(?i)^({'|'.join(sorted(starts))})")
        if len(pattern) <= _PATTERN_BYTES_MAX:
            return f"Name matches {pattern.decode()}"
    return None


def keys_of(service: str) -> tuple[Key, ...]:
    """Return the keys of the entries that decide on protocol and callers of a service."""
    own = (SERVICE_DEFAULTS, service), (SERVICE_INTENTIONS, service)
    return *own, (PROXY_DEFAULTS, GLOBAL), (SERVICE_INTENTIONS, WILDCARD)


async def versions(call: Call, **writes: str) -> Versions:
    """Return the versions. Raises `Forbidden` without write on a `node` or `service`."""
    response = await call.client.request("GET", VERSIONS_PATH, params=writes)
    found: Versions = response.json(Versions)
    return found


async def write_draft(
    call: Call,
    plan: Callable[[], Awaitable[Draft]],
    author_headers: Mapping[str, str],
) -> Draft:
    """Write the draft that `plan` makes of the present entries, after a trial; return it."""
    for attempt in range(1, _ATTEMPTS_MAX + 1):
        draft = await plan()
        operations = draft.operations()
        draft.warnings += await try_write(call, operations)
        try:
            if operations:
                await send(call, operations, author_headers)
        except Conflict:
            await asyncio.sleep(SystemRandom().uniform(0, attempt * _PAUSE_S))
        else:
            return draft
    raise Conflict("other writers keep changing the entries: repeat the command")


def show_draft(call: Call, draft: Draft, data: Json, result: str) -> None:
    """Print the result with the edits, and then the warnings."""
    call.show({**data, "Changes": draft.done}, printable(" ".join([result, *draft.done]).lstrip()))
    warn(draft.warnings)
