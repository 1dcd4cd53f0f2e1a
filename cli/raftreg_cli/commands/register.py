"""`raftreg services register`."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

import click

from raftreg.client.liveness.port_check import FOLLOWS_INSTANCE
from raftreg.client.options import equals
from raftreg.config import join_host_port
from raftreg.dns.labels import label_fault
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.model import Check, Status
from raftreg.schema.definition_files import Defined, DefinitionFile
from raftreg_cli import output
from raftreg_cli.call import Call, with_client
from raftreg_cli.commands.definition import (
    ServiceOptions,
    checked_address,
    definition,
    read_definitions,
    service_options,
)
from raftreg_cli.harms import harmless

_POLL_S: Final = 0.05


@click.command()
@click.argument("file", type=click.File("rb"), required=False)
@service_options
@harmless
@with_client
async def register(call: Call, file: Any, service: ServiceOptions | None) -> None:
    """Register services and checks with the agent: from a FILE (JSON or HCL), or by options."""
    if (file is None) == (service is None):
        raise click.UsageError("give a FILE, or --name with further options")
    if service is None:
        found = read_definitions(file)
        _refuse_mistakes(found, file.name)
    else:
        found = DefinitionFile([Defined("", definition(service))], [], [], [])
    before = await _addresses(call) if output.is_watched() else {}
    await _register_all(call, found, "" if file is None else file.name)
    shapes = [_registered(item.body) for item in (*found.services, *found.checks)]
    call.show(shapes, "\n".join(f"Registered {shape['id']}." for shape in shapes))
    for instance, address in (await _addresses(call) if before else {}).items():
        if before.get(instance, address) != address:
            text = (
                f"{instance} was at {before[instance]}. A second instance needs an id of its own."
            )
            click.echo(output.printable(f"Replaced: {text}"), err=True)
    _warn_of_names(str(_registered(item.body)["name"]) for item in found.services)
    if service is not None:
        await _settle_port_check(call, service, found.services[0].body["Checks"])
    await _warn_of_outage(call)


def _refuse_mistakes(found: DefinitionFile, file: str) -> None:
    """Raise `InvalidRequest` for an invalid address, and for two instances with one id."""
    bodies: dict[str, object] = {}
    for item in found.services:
        id_, place = str(_registered(item.body)["id"]), f"{file}, {item.place}"
        if bodies.setdefault(id_, item.body) != item.body:
            raise InvalidRequest(f"{place}: the instance {id_!r} is defined twice")
        if address := item.body.get("Address"):
            checked_address(address, place)


async def _settle_port_check(
    call: Call, service: ServiceOptions, defined: Iterable[Mapping[str, Any]]
) -> None:
    """Wait for the first probe of the port, so that a lookup may follow; name a failure.

    Remove the port's check of an earlier registration if this one has none, and with --no-check
    also its HTTP check.
    """
    agent, ids = call.client.agent, {each["CheckID"] for each in defined}
    own: list[Check] = []
    former = {f"service:{service.id}"} - ids if service.no_check else set()
    with suppress(RaftregError, TimeoutError):
        async with asyncio.timeout(service.check_timeout_s + 1):
            while True:
                checks = (await agent.checks(filter_=equals("ServiceID", service.id))).values()
                own = [c for c in checks if c.notes == FOLLOWS_INSTANCE or c.check_id in former]
                if all(each.output for each in own if each.check_id in ids):
                    break
                await asyncio.sleep(_POLL_S)
    for each in own:
        if each.check_id not in ids:
            await agent.deregister_check(each.check_id)
        elif each.status is Status.CRITICAL:
            text = f"Lookups leave {service.id} out until its check passes. {each.output}"
            click.echo(output.printable(text), err=True)


async def _register_all(call: Call, found: DefinitionFile, file: str) -> None:
    """Register the definitions in order.

    Raises:
        InvalidRequest: A definition was refused; the text names its place in the file. The
            definitions before it are registered.
    """
    agent = call.client.agent
    steps: list[tuple[Defined, Callable[[dict[str, Any]], Awaitable[None]]]] = [
        *((item, agent.register_service) for item in found.services),
        *((item, agent.register_check) for item in found.checks),
    ]
    for item, register in steps:
        try:
            await register(item.body)
        except InvalidRequest as problem:
            if not file:
                raise
            raise InvalidRequest(f"{file}, {item.place}: {problem.message}") from None


async def _addresses(call: Call) -> dict[str, str]:
    """Return the address and port of the agent's instances by id; {} if they are unknown."""
    with suppress(RaftregError):
        found = await call.client.agent.services()
        return {row.id: join_host_port(row.address, row.port) for row in found.values()}
    return {}


def _warn_of_names(names: Iterable[str]) -> None:
    """Warn of services whose names are not valid in DNS."""
    for name in names:
        if fault := label_fault(name):
            click.echo(f"Warning: DNS clients can't find {name!r}: {fault}", err=True)


async def _warn_of_outage(call: Call) -> None:
    """Warn if the agent can't reach the registry: it keeps new services and registers them later.

    An agent that does not tell gives no warning, such as Consul's.
    """
    with suppress(RaftregError, KeyError):
        stats = (await call.get("/v1/agent/self"))["Stats"]["agent"]
        if stats["lease_held"] == "false":
            text = "the registry has no leader or can't be reached: other hosts find this later"
            click.echo(f"Warning: {text}", err=True)


def _registered(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the result of a registration for JSON output. `body` may be a service or a check."""
    fields = {name.lower().replace("_", ""): value for name, value in body.items()}
    name = fields.get("name")
    return {
        "name": name,
        "id": fields.get("id") or fields.get("checkid") or name,
        "registered": True,
    }
