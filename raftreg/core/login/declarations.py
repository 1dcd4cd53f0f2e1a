"""Declarations of the commands for logins."""

from __future__ import annotations

from typing import Final

from raftreg.core.declaration import Declaration
from raftreg.core.levels import LOGIN
from raftreg.core.limits import effort
from raftreg.core.login import writes
from raftreg.core.login.records import (
    AuthMethodDelete,
    AuthMethodSet,
    BindingRuleDelete,
    BindingRuleSet,
    Login,
    LoginUse,
)

COMMANDS: Final = (
    Declaration(AuthMethodSet, writes.write_method, level=LOGIN),
    Declaration(AuthMethodDelete, writes.delete_method, level=LOGIN, effort=effort.unknown),
    Declaration(BindingRuleSet, writes.write_rule, level=LOGIN),
    Declaration(BindingRuleDelete, writes.delete_rule, level=LOGIN),
    Declaration(Login, writes.login, level=LOGIN, refusal=writes.login_refusal),
    Declaration(LoginUse, writes.record_use, level=LOGIN),
)
