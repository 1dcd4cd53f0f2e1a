"""Reader for files that define services, checks and configuration entries. Pure.

Agents read them from `config_dir`, and `raftreg services register FILE` sends them to an agent. The
files are Consul's (https://developer.hashicorp.com/consul/docs/services/usage/define-services).
"""

from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from raftreg.core.config.entries import KINDS
from raftreg.errors import InvalidRequest
from raftreg.schema.bodies import Rules, convert, listed
from raftreg.schema.catalog.checks import CheckBody
from raftreg.schema.catalog.service_definition import ServiceBody
from raftreg.schema.fields import fold


class Defined(msgspec.Struct, frozen=True):
    """Definition of a service or check in a file.

    Attributes:
        place: Its path in the file: `service`, or `services[1]`.
        body: The body for `PUT /v1/agent/service/register` or `/v1/agent/check/register`, with
            the declared names of its fields.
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
        InvalidRequest: The file or a definition is no object, the file is a configuration entry,
            or a field of a definition is unknown or has the wrong type.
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
                found.entries.extend(_entries(value))
            case _:
                found.others.append(name)
    return found


def _defined(name: str, value: object, read: Callable[[object], Any]) -> Iterator[Defined]:
    """Iterate over the definitions in a field: one, or a list of them."""
    for at, item in enumerate(listed(value)):
        place = f"{name}[{at}]" if isinstance(value, list) else name
        if not isinstance(item, dict):
            raise InvalidRequest(f"{place}: a definition is an object")
        try:
            body = read(item)
        except InvalidRequest as error:
            raise InvalidRequest(f"{place}: {error.message}") from error
        yield Defined(place, body)


def _service(value: object) -> ServiceBody:
    """Convert a service and its sidecar, so that an agent can read them as a request."""
    body = convert(ServiceBody, value, Rules.FILE)
    connect = body.get("Connect", {})
    for name, item in connect.items():
        if item and fold(name) == "sidecarservice":
            connect[name] = convert(ServiceBody, item, Rules.FILE, "Connect.SidecarService")
    return body


def _check(value: object) -> CheckBody:
    return convert(CheckBody, value, Rules.FILE)


def _entries(value: object) -> Iterator[Any]:
    """Iterate over the entries in the block `config_entries` of a server's file."""
    for block in listed(value):
        if isinstance(block, dict):
            yield from listed(block.get("bootstrap") or None)
