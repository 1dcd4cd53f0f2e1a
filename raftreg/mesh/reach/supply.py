"""Tells whether a target has an instance that takes calls, and why not. Pure."""

import enum
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.catalog.table import Catalog
from raftreg.errors import InvalidRequest
from raftreg.mesh.reach.endpoints import (
    Endpoints,
    Instances,
    Rows,
    called_rows,
    remote_ip,
    remote_rows,
)
from raftreg.model import Check, ServiceInstance, Status
from raftreg.runtime.steps import Steps


class Cause(enum.Enum):
    """The reason why calls to a target fail."""

    UNREGISTERED = enum.auto()
    NO_PORT = enum.auto()
    NO_SIDECAR = enum.auto()
    CHANGED = enum.auto()
    FILTER = enum.auto()
    UNHEALTHY = enum.auto()
    NO_WEIGHT = enum.auto()
    NO_ADDRESS = enum.auto()
    NO_SNI = enum.auto()
    NO_EFFECT = enum.auto()
    OWN_NAME = enum.auto()
    NOT_JOINED = enum.auto()
    NOT_GRANTED = enum.auto()
    INTENTION = enum.auto()
    JWT = enum.auto()


class Supply(NamedTuple):
    """The instances of a target, in short.

    Attributes:
        cause: None if an instance takes calls.
        check: For `UNHEALTHY`, a check that takes an instance out.
        is_plaintext: Only instances without TLS take calls.
    """

    cause: Cause | None = None
    check: Check | None = None
    is_plaintext: bool = False


def supply_of(catalog: Catalog, wanted: Instances, *, is_remote: bool) -> Steps[Supply]:
    """Examine the instances of a target, up to the first one that takes calls."""
    try:
        endpoints = Endpoints(wanted)
    except InvalidRequest:  # a filter from an old snapshot
        return Supply(Cause.FILTER)
    found = None
    for rows in _rows(catalog, wanted, is_remote=is_remote):
        endpoint = endpoints.endpoint(*rows)
        if endpoint is not None and is_remote and remote_ip(endpoint.address) is None:
            found = Supply(Cause.NO_ADDRESS)
        elif endpoint is not None and endpoint.weight > 0:
            return Supply(is_plaintext=not endpoint.secure)  # those with TLS come first
        # Without its checks, an instance is not withdrawn, and only the filter excludes it.
        elif endpoint is None and endpoints.endpoint(*rows[:3], ()) is None:
            found = found or Supply(Cause.FILTER)
        elif found is None or found.check is None:
            failing = (each for each in rows[3] if each.status is not Status.PASSING)
            check = min(failing, key=partial(_rank, rows[1]), default=None)
            found = Supply(Cause.UNHEALTHY if check else Cause.NO_WEIGHT, check=check)
        yield
    if wanted.strict and not is_remote and (found is None or found.cause is Cause.FILTER):
        plain = yield from supply_of(catalog, replace(wanted, strict=False), is_remote=False)
        return plain if plain.cause else Supply(Cause.NO_SIDECAR)
    without_rows = Cause.NO_SIDECAR if is_remote else Cause.NO_PORT
    return found or Supply(
        without_rows if catalog.instances(wanted.service) else Cause.UNREGISTERED
    )


def _rows(catalog: Catalog, wanted: Instances, *, is_remote: bool) -> Iterator[Rows]:
    if is_remote:
        found = (remote_rows(catalog, row) for row in catalog.connected(wanted.service))
        return filter(None, found)
    return filter(None, called_rows(catalog, wanted))


def _rank(called: ServiceInstance, check: Check) -> tuple[bool, ...]:
    """Order failing checks so that a cause comes before its effects: host, instance, sidecar."""
    return (
        check.status is Status.WARNING,
        not is_maintenance(check.check_id),
        bool(check.service_id),
        check.service_id == called.id,
        check.type != "alias",
    )
