"""Reader for files that define services, checks and configuration entries. Pure.

Agents read them from `config_dir`, and `raftreg services register FILE` sends them to an agent. The
files are Consul's (https://developer.hashicorp.com/consul/docs/services/usage/define-services).
"""

from collections.abc import Callable, Iterator
from typing import Any, TypedDict

import msgspec

from raftreg.core.config.entries import KINDS
from raftreg.errors import InvalidRequest
from raftreg.schema.catalog.checks import CheckBody
from raftreg.schema.catalog.service_definition import ServiceBody
from raftreg.schema.coerce import listed, shaped
from raftreg.schema.fields import fold


class _ConfigEntries(TypedDict, total=False):
    """The block `config_entries` of a server's file."""

    bootstrap: list[dict[str, Any]]


class Defined(msgspec.Struct, frozen=True):
    """Definition of a service or check in a file.

    Attributes:
        place: Its path in the file: `service`, or `services[1]`.
        body: The body for `PUT /v1/agent/service/register` or `/v1/agent/check/register`.
    """

    place: str
    body: dict[str, Any]


class DefinitionFile(msgspec.Struct, frozen=True):
    """Content of a definition file.

    Attributes:
        services, checks: Definitions, in the order of the file.
        entries: Initial configuration entries of a cluster (`config_entries.bootstrap`).
        others: Names of all other fields, which may be settings.
    """

    services: list[Defined]
    checks: list[Defined]
    entries: list[dict[str, Any]]
    others: list[str]


def definitions_in(table: object) -> DefinitionFile:
    """Split a decoded file into services, checks, entries and settings.

    A file with a `name` instead of a `service` is the definition of that service.

    Raises:
        InvalidRequest: The file or a definition is no object, or the file is a configuration entry.
    """
    if not isinstance(table, dict):
        raise InvalidRequest('the file must hold an object such as {"service": {...}}')
    names = {fold(name): value for name, value in table.items()}
    if (kind := str(names.get("kind"))) in KINDS:
        raise InvalidRequest(f"a configuration entry ({kind}): see `raftreg config write`")
    if "name" in names:
        table = {"service": table}
    found = DefinitionFile([], [], [], [])
    for name, value in table.items():
        match fold(name):
            case "service" | "services":
                found.services.extend(_defined(name, value, _service))
            case "check" | "checks":
                found.checks.extend(_defined(name, value, _check))
            case "configentries":
                blocks = shaped(_ConfigEntries, value)
                found.entries.extend((isinstance(blocks, dict) and blocks.get("bootstrap")) or ())
            case _:
                found.others.append(name)
    return found


def _defined(name: str, value: object, read: Callable[[object], Any]) -> Iterator[Defined]:
    """Iterate over the definitions in a field: one, or a list of them."""
    for at, item in enumerate([] if value is None else listed(value)):
        place = f"{name}[{at}]" if isinstance(value, list) else name
        body = read(item)
        if not isinstance(body, dict):
            raise InvalidRequest(f"{place}: a definition is an object")
        yield Defined(place, body)


def _service(value: object) -> Any:
    """Convert a service and its sidecar to the lists and objects of their type."""
    body = shaped(ServiceBody, value)
    for connect in _below(body, "connect"):
        for name in connect:
            if fold(name) == "sidecarservice":
                connect[name] = shaped(ServiceBody, connect[name])
    return body


def _below(body: Any, field: str) -> list[dict[str, Any]]:
    """Return the objects below a field. The letter case of its name does not matter."""
    fields = body.items() if isinstance(body, dict) else ()
    return [each for name, each in fields if fold(name) == field and isinstance(each, dict)]


def _check(value: object) -> Any:
    return shaped(CheckBody, value)
