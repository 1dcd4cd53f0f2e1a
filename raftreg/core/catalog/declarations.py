"""Declarations of the commands for the catalog."""

from typing import Final

from raftreg.core.access.invitations import AbsentForget
from raftreg.core.catalog import registration
from raftreg.core.commands import Deregister, NodeSync, Register, SetLiveness
from raftreg.core.declaration import Declaration
from raftreg.core.limits import effort, growth
from raftreg.core.limits import rules as limits

COMMANDS: Final = (
    Declaration(
        Register,
        registration.register,
        refusal=limits.register_refusal,
        effort=effort.of_register,
        stores=growth.of_register,
        purpose=lambda _: growth.Purpose.DISCOVERY,
    ),
    Declaration(
        NodeSync,
        registration.node_sync,
        refusal=limits.register_refusal,
        effort=effort.of_sync,
        stores=growth.of_sync,
        purpose=lambda _: growth.Purpose.DISCOVERY,
    ),
    Declaration(Deregister, registration.deregister, effort=effort.of_deregister),
    Declaration(AbsentForget, registration.forget_absent, effort=effort.of_absent),
    Declaration(SetLiveness, registration.set_liveness, effort=effort.of_liveness),
)
