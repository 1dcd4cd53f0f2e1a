"""Checks that servers decide by the present tokens and policies, not by earlier ones.

Operations, with the name of a token as key: `create`, `change` and `delete` write the state of the
token; `use` sends a request with it, and its result is the state by which the server decided. A
state is "allowed", "denied", or null if the token does not exist.

Each token must be a linearizable register. So a server accepts a token as soon as its creation was
acknowledged, and refuses it as soon as its deletion was, whichever server the client asks.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from jepsen_like.checkers.register import check_register
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import Event

ALLOWED: Final = "allowed"
DENIED: Final = "denied"
_AS_REGISTER: Final = {"create": "write", "change": "write", "delete": "write", "use": "read"}


def check_tokens(events: Sequence[Event]) -> Verdict:
    """Check a history of tokens; see the module for operations and rule.

    Raises:
        MalformedHistory: The history, or the value of an event, is malformed.
    """
    of_registers = [replace(event, f=_AS_REGISTER.get(event.f, event.f)) for event in events]
    return replace(check_register(of_registers), checker="tokens")
