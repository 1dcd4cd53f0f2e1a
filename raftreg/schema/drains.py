"""JSON of a drain, for servers and `raftreg maint`."""

from typing import Final

import msgspec

DRAIN_PATH: Final = "/v1/drain/"


class DrainJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The maintenance of a host, or of its instance `ServiceID`.

    `Phase` is `starting`, `active`, `ending`, or `ended` while services have not returned; it is
    empty without a drain. `Maintenance` says that the catalog has the maintenance check.
    `Services` had a healthy instance there before.
    `Remaining` has a sentence for each thing that a reboot would interrupt now, and `Notes` for
    each thing for which waiting does not help.
    """

    node: str
    service_id: str = msgspec.field(default="", name="ServiceID")
    phase: str = ""
    maintenance: bool = False
    host_alive: bool = False
    services: tuple[str, ...] = ()
    remaining: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
