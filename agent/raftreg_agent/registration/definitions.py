"""Definitions in `--config-dir`: services and checks in Consul's JSON or HCL."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import structlog

from raftreg.config import is_setting
from raftreg.config.files import decoded_file, definition_files
from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg.schema.catalog.checks import CheckDefinition, check_of
from raftreg.schema.catalog.node_sync import check_key, service_key
from raftreg.schema.catalog.service_definition import (
    ServiceDefinition,
    service_definition,
    with_port,
)
from raftreg.schema.definition_files import Defined, definitions_in
from raftreg.schema.near_names import did_you_mean

log = structlog.get_logger(__name__)

#: The first definition of each instance and check, and its place.
type _Places = dict[str, tuple[object, str]]


class Definitions(msgspec.Struct, frozen=True):
    """All services and checks that the files of a directory define, by id.

    Attributes:
        checks: Those outside of services.
        tokens: Secrets with which they are registered, by `service_key` or `check_key`.
    """

    services: dict[str, ServiceDefinition] = {}
    checks: dict[str, CheckDefinition] = {}
    tokens: dict[str, str] = {}

    def all_checks(self) -> Iterator[CheckDefinition]:
        """Yield the checks of the host and those within services and their sidecars."""
        yield from self.checks.values()
        for service in self.services.values():
            yield from _checks_of(service)


def _checks_of(service: ServiceDefinition) -> Iterable[CheckDefinition]:
    """Return the checks of an instance and of its sidecar, also those that it gets by default."""
    sidecar = service.sidecar
    return service.checks + (with_port(sidecar, sidecar.service.port).checks if sidecar else ())


def load(directory: Path, node: str, warn: Callable[..., object] | None = None) -> Definitions:
    """Read every `*.json` and `*.hcl` file of a directory. Log the names of other definition files.

    Args:
        directory: Value of `--config-dir`.
        node: Name of this host.
        warn: Takes the events that would be logged.

    Raises:
        ConfigurationError: A file can't be used, or defines an id a second time; the text names
            file and field.
    """
    files, warn = definition_files(directory), warn or log.warning
    if files.passed_over:
        names = ", ".join(path.name for path in files.passed_over)
        warn("definition_files_ignored", files=names, folder=str(directory))
    found = Definitions(services={}, checks={}, tokens={})
    places: _Places = {}
    for path in files.read:
        try:
            has_entries = _add_file(found, places, path, node)
        except InvalidRequest as error:
            raise ConfigurationError(f"{path}: {error.message}") from error
        if has_entries:
            reason = "config_entries are read from --config-entries-dir only"
            warn("definition_remark", file=str(path), reason=reason)
    return found


def _add_file(found: Definitions, places: _Places, path: Path, node: str) -> bool:
    """Add the definitions of a file, and return whether it has entries. Settings are skipped.

    Raises:
        InvalidRequest: A field is unknown, or a definition is invalid.
    """
    file = definitions_in(decoded_file(path))
    for name in file.others:
        if not is_setting(name):
            hint = did_you_mean(name, ("service", "services", "check", "checks"))
            raise InvalidRequest(f"unknown field {name!r}{hint}")
    for each in file.services:
        service = _read(each, partial(service_definition, node=node))
        for part in filter(None, (service, service.sidecar)):
            _claim(places, f"instance {part.service.id!r}", part, path, each)
        for check in _checks_of(service):
            _claim(places, f"check {check.check_id!r}", check, path, each)
        found.services[service.service.id] = service
        found.tokens[service_key(service.service.id)] = each.body.get("Token", "")
    for each in file.checks:
        name = each.body.get("CheckID") or each.body.get("ID", "")
        check = _read(each, partial(check_of, default_name=name))
        _claim(places, f"check {check.check_id!r}", check, path, each)
        found.checks[check.check_id] = check
        found.tokens[check_key(check.check_id)] = each.body.get("Token", "")
    return bool(file.entries)


def _read[T](defined: Defined, read: Callable[[Any], T]) -> T:
    try:
        return read(defined.body)
    except InvalidRequest as error:
        raise InvalidRequest(f"{defined.place}: {error.message}") from error


def _claim(places: _Places, what: str, value: object, path: Path, defined: Defined) -> None:
    """Record the definition of an id. Raise `InvalidRequest` if an earlier one differs."""
    first, place = places.setdefault(what, (value, f"{path.name}, {defined.place}"))
    if first != value:
        raise InvalidRequest(
            f"{defined.place}: the {what} is also in {place}: give each its own id"
        )
