"""Declarations of the commands for logins."""

from typing import Final

from raftreg.core.declaration import Declaration
from raftreg.core.limits import effort
from raftreg.core.login import writes
from raftreg.core.login.records import (
    ANY_TOKEN,
    AuthMethodDelete,
    AuthMethodSet,
    BindingRuleDelete,
    BindingRuleSet,
    Login,
    LoginUse,
)
from raftreg.core.state import State


def _login_flaw(_: State, command: Login) -> str:
    """Find a token whose use a snapshot would lose, or take for that of all tokens."""
    if command.token.accessor == ANY_TOKEN:
        return f"{ANY_TOKEN} is no accessor"
    return "" if command.token.origin.method else "the token of a login needs an auth method"


COMMANDS: Final = (
    Declaration(AuthMethodSet, writes.write_method),
    Declaration(AuthMethodDelete, writes.delete_method, effort=effort.unknown),
    Declaration(BindingRuleSet, writes.write_rule),
    Declaration(BindingRuleDelete, writes.delete_rule),
    Declaration(Login, writes.login, flaw=_login_flaw, refusal=writes.login_refusal),
    Declaration(LoginUse, writes.record_use),
)
