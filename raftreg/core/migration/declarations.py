"""Declarations of the commands for keys that are shared with Consul."""

from __future__ import annotations

from typing import Final

from raftreg.core import levels
from raftreg.core.commands import KeysCopy, RequestClaim, SharedKeysSet
from raftreg.core.declaration import Declaration
from raftreg.core.limits import growth
from raftreg.core.migration import writes

COMMANDS: Final = (
    Declaration(SharedKeysSet, writes.change, level=levels.SHARED_KEYS),
    Declaration(KeysCopy, writes.copy, level=levels.SHARED_KEYS, stores=growth.of_copies),
    Declaration(RequestClaim, writes.claim, level=levels.SHARED_KEYS),
)
