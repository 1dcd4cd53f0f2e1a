"""The number of instances that a service needs."""

from typing import Annotated

from msgspec import Meta as Range

from raftreg.core.config.entries.settings import Settings


class AvailabilitySettings(Settings, frozen=True, kw_only=True):
    """The number of instances that a service needs. Only in service-defaults.

    Attributes:
        healthy_min: Healthy instances that `raftreg maint` and chaos experiments leave. Fewer are a
            problem. The default applies to a service with callers or with several instances.
    """

    healthy_min: Annotated[int, Range(ge=0, le=10_000)] = 1
