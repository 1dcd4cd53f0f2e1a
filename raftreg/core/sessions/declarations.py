"""Declarations of the commands for sessions."""

from typing import Final

from raftreg.core.commands import SessionCreate, SessionDestroy
from raftreg.core.declaration import Declaration
from raftreg.core.limits import effort, growth
from raftreg.core.limits import rules as limits
from raftreg.core.sessions import writes

COMMANDS: Final = (
    Declaration(
        SessionCreate,
        writes.create,
        refusal=limits.session_refusal,
        stores=growth.of_session,
        purpose=lambda _: growth.Purpose.DISCOVERY,
    ),
    Declaration(SessionDestroy, writes.destroy, effort=effort.of_session_end),
)
