"""Types of `raftreg watch`: the API read of each type, and the data for the next run. Pure."""

import enum
from collections.abc import AsyncGenerator, Callable, Container
from typing import Any, assert_never

import msgspec

from raftreg.client import Change, RegistryClient, Response
from raftreg.client.options import Params, flag, key_path, segment
from raftreg.errors import ConfigurationError

#: Number of events kept while a handler runs; the registry itself keeps fewer.
EVENTS_MAX = 1024
_FOUND_OR_NOT = (200, 404)


class Kind(enum.Enum):
    """The types of `consul watch`."""

    KEY = "key"
    KEYPREFIX = "keyprefix"
    SERVICES = "services"
    NODES = "nodes"
    SERVICE = "service"
    CHECKS = "checks"
    EVENT = "event"


class WatchOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of the command. Those that do not apply to the type must be empty.

    Attributes:
        kind: The type.
        key: For the type `key`.
        prefix: For the type `keyprefix`.
        service: For the types `service` and `checks`.
        tags: For the type `service`.
        passing_only: For the type `service`.
        state: For the type `checks`.
        name: For the type `event`.
    """

    kind: Kind
    key: str = ""
    prefix: str = ""
    service: str = ""
    tags: tuple[str, ...] = ()
    passing_only: bool = False
    state: str = ""
    name: str = ""


class BlockingRead(msgspec.Struct, frozen=True):
    """A read of the API that supports blocking queries.

    Attributes:
        path: Percent-encoded path.
        params: Query.
        decode: Converts a response to the value of a change.
        accept: Statuses that are values.
    """

    path: str
    params: Params
    decode: Callable[[Response], Any]
    accept: Container[int] = (200,)

    def watch(
        self, client: RegistryClient, patience_s: float | None
    ) -> AsyncGenerator[Change[Any]]:
        """Yield the value now and after each change, see `RegistryClient.watch`."""
        return client.watch(
            self.path,
            self.decode,
            params=self.params,
            accept=self.accept,
            patience_s=patience_s,
        )


_NEEDED = {Kind.KEY: "key", Kind.KEYPREFIX: "prefix", Kind.SERVICE: "service"}
_ALLOWED = {
    Kind.KEY: {"key"},
    Kind.KEYPREFIX: {"prefix"},
    Kind.SERVICES: set[str](),
    Kind.NODES: set[str](),
    Kind.SERVICE: {"service", "tags", "passing_only"},
    Kind.CHECKS: {"service", "state"},
    Kind.EVENT: {"name"},
}


def check(options: WatchOptions) -> None:
    """Check that the options fit together.

    Raises:
        ConfigurationError: An option is missing, or does not apply to the type.
    """
    given = {name for name in options.__struct_fields__[1:] if getattr(options, name)}
    needed = _NEEDED.get(options.kind)
    if needed is not None and needed not in given:
        raise ConfigurationError(f"--type {options.kind.value} needs --{needed}")
    for name in sorted(given - _ALLOWED[options.kind]):
        option = {"tags": "tag"}.get(name, name.replace("_", "-"))
        raise ConfigurationError(f"--{option} does not apply to --type {options.kind.value}")
    if options.service and options.state:
        raise ConfigurationError("--service and --state exclude each other")


def blocking_read(options: WatchOptions) -> BlockingRead:
    """Return the read that the command repeats."""
    match options.kind:
        case Kind.KEY:
            return BlockingRead(key_path(options.key), {}, _first, _FOUND_OR_NOT)
        case Kind.KEYPREFIX:
            return BlockingRead(key_path(options.prefix), {"recurse": ""}, _list, _FOUND_OR_NOT)
        case Kind.SERVICES:
            return BlockingRead("/v1/catalog/services", {}, _json)
        case Kind.NODES:
            return BlockingRead("/v1/catalog/nodes", {}, _json)
        case Kind.SERVICE:
            params: Params = {"passing": flag(options.passing_only), "tag": options.tags}
            return BlockingRead(f"/v1/health/service/{segment(options.service)}", params, _json)
        case Kind.CHECKS:
            return BlockingRead(_checks_path(options), {}, _json)
        case Kind.EVENT:
            return BlockingRead("/v1/event/list", {"name": options.name or None}, _json)
        case _:
            assert_never(options.kind)


def _checks_path(options: WatchOptions) -> str:
    if options.service:
        return f"/v1/health/checks/{segment(options.service)}"
    return f"/v1/health/state/{segment(options.state or 'any')}"


def _json(response: Response) -> Any:
    return response.json()


def _list(response: Response) -> Any:
    """Return the rows of a response; [] for status 404."""
    return [] if response.status == 404 else response.json()


def _first(response: Response) -> Any:
    """Return the only row of a response; None if there is none."""
    found = _list(response)
    return found[0] if found else None


class Pending:
    """Data for the next run of the handler: the newest value, or all new events in order.

    Args:
        kind: The type that is watched.
    """

    def __init__(self, kind: Kind) -> None:
        self._events = kind is Kind.EVENT
        self._last: Any = msgspec.UNSET
        self._last_event = ""
        self._pending: tuple[int, Any] | None = None

    def __bool__(self) -> bool:
        return self._pending is not None

    def add(self, index: int, value: Any) -> None:
        """Add a value of the registry; one that is equal to the last is ignored."""
        if self._events:
            self._add_events(index, value)
        elif value != self._last:
            self._last = value
            self._pending = (index, value)

    def _add_events(self, index: int, events: list[dict[str, Any]]) -> None:
        """Add the events after the last one that was seen.

        Of a long list the oldest are dropped.
        """
        ids = [event["ID"] for event in events]
        if self._last_event in ids:
            events = events[ids.index(self._last_event) + 1 :]
        if events:
            self._last_event = events[-1]["ID"]
            before = self._pending[1] if self._pending else []
            self._pending = (index, [*before, *events][-EVENTS_MAX:])

    def take(self) -> tuple[int, Any]:
        """Remove and return the data with its index.

        Raises:
            LookupError: There is none.
        """
        if self._pending is None:
            raise LookupError("nothing is pending")
        found, self._pending = self._pending, None
        return found
