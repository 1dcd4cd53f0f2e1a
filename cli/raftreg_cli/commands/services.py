"""`raftreg services`: registration and state of services."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing, suppress
from typing import Any

import click

from raftreg.client.options import Read, segment
from raftreg.client.records import HealthEntry
from raftreg.config import join_host_port
from raftreg.errors import InvalidRequest, NotFound, RaftregError
from raftreg.schema.definition_files import Defined, DefinitionFile
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.commands.definition import (
    ServiceOptions,
    definition,
    read_definitions,
    service_options,
)
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns

_PARALLEL = 16
_STATUSES = ("passing", "warning", "critical")


@click.group(cls=LazyGroup)
def services() -> None:
    """List, register and remove services."""


@services.command("list")
@reads
@with_client
async def list_(call: Call, read: Read) -> None:
    """List services with their tags and the health of their instances."""
    names = await call.client.catalog.services(read=read)
    limit = asyncio.Semaphore(_PARALLEL)

    async def shape(name: str, tags: list[str]) -> dict[str, Any]:
        async with limit:
            found = await call.client.health.service(name, read=read)
        counts = {status: _count(found, status) for status in _STATUSES}
        return {"name": name, "tags": tags, "instances": len(found), **counts}

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(shape(name, names[name])) for name in sorted(names)]
    shapes = [task.result() for task in tasks]
    headers = ("SERVICE", "INSTANCES", "PASSING", "WARNING", "CRITICAL", "TAGS")
    rows = [
        (s["name"], s["instances"], *(s[status] for status in _STATUSES), ",".join(s["tags"]))
        for s in shapes
    ]
    call.show(shapes, columns(headers, rows))


@services.command("show")
@click.argument("name")
@reads
@with_client
async def show_(call: Call, name: str, read: Read) -> None:
    """Show the instances of a service and their checks; exit code 4 when there is none."""
    found = await call.get(f"/v1/health/service/{segment(name)}", **read.params())
    if not found:
        raise NotFound(f"no service {name!r} is registered; `raftreg services list` lists services")
    headers = ("INSTANCE", "NODE", "ADDRESS", "CHECK", "STATUS", "OUTPUT")
    rows = [row for entry in found for row in _check_rows(entry)]
    call.show(found, columns(headers, rows))


@services.command("register")
@click.argument("file", type=click.File("rb"), required=False)
@service_options
@with_client
async def register(call: Call, file: Any, service: ServiceOptions | None) -> None:
    """Register services and checks with the agent: from a FILE (JSON or HCL), or by options."""
    if (file is None) == (service is None):
        raise click.UsageError("give a FILE, or --name with further options")
    if service is None:
        found = read_definitions(file)
    else:
        found = DefinitionFile([Defined("", definition(service))], [], [], [])
    await _register_all(call, found, "" if file is None else file.name)
    shapes = [_registered(item.body) for item in (*found.services, *found.checks)]
    call.show(shapes, "\n".join(f"Registered {shape['id']}." for shape in shapes))
    _warn_of_names(str(_registered(item.body)["name"]) for item in found.services)
    await _warn_of_outage(call)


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


def _warn_of_names(names: Iterable[str]) -> None:
    """Warn of services whose names are not valid in DNS."""
    from raftreg.dns.labels import label_fault  # noqa: PLC0415  # loads dnspython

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


@services.command("deregister")
@click.argument("service_id", metavar="ID")
@click.option("--node", help="Remove it from the catalog of this host, not from an agent.")
@with_client
async def deregister(call: Call, service_id: str, node: str | None) -> None:
    """Remove an instance. It is no error if ID is not registered.

    With --node, an instance returns if the agent of that host still has it: agents register their
    services again.
    """
    if node:
        found = await _has(call, node, service_id)
        await call.client.catalog.deregister(node, service_id=service_id)
    else:
        found = await call.client.agent.service(service_id) is not None
        await call.client.agent.deregister_service(service_id)
    where = node or "this agent"
    missing = f"Nothing to remove: {where} has no instance with the ID {service_id!r}."
    text = f"Deregistered {service_id}." if found else missing
    call.show({"id": service_id, "deregistered": found}, text)


@services.command("watch")
@click.argument("name")
@click.option("--tag", "tags", multiple=True, help="Only instances with this tag.")
@click.option("--passing", is_flag=True, help="Only healthy instances.")
@with_client
async def watch(call: Call, name: str, tags: tuple[str, ...], passing: bool) -> None:
    """Print changes of a service's instances, until Ctrl-C.

    With --json, each line is an object: index, added, changed and removed instances.
    """
    before: dict[str, dict[str, Any]] = {}
    async with aclosing(call.client.health.watch(name, tags=tags, passing=passing)) as changes:
        async for change in changes:
            now = {f"{e.node.name}/{e.service.id}": _shape(e) for e in change.value}
            delta = _delta(before, now)
            if any(delta.values()) or not before:
                data = {"index": change.index, "service": name, **delta}
                call.show_line(data, _delta_text(change.index, name, delta, len(now)))
            before = now


async def _has(call: Call, node: str, service_id: str) -> bool:
    """Return whether a host has this instance in the catalog."""
    entry = await call.client.catalog.node(node)
    return entry is not None and any(instance.id == service_id for instance in entry.services)


def _count(entries: list[HealthEntry], status: str) -> int:
    return sum(entry.status.value == status for entry in entries)


def _check_rows(entry: Mapping[str, Any]) -> list[tuple[str, ...]]:
    """Return a row for each check of an instance, or one row if it has no checks."""
    service, node = entry["Service"], entry["Node"]
    address = join_host_port(service["Address"] or node["Address"], service["Port"])
    instance = (service["ID"], node["Node"], address)
    checks = entry["Checks"] or [{"Name": "-", "Status": "-", "Output": ""}]
    return [
        (
            *instance,
            check["Name"] or check["CheckID"],
            check["Status"],
            " ".join(check["Output"].split())[:80],
        )
        for check in checks
    ]


def _shape(entry: HealthEntry) -> dict[str, Any]:
    return {
        "id": entry.service.id,
        "node": entry.node.name,
        "address": join_host_port(entry.address, entry.service.port),
        "tags": list(entry.service.tags),
        "status": entry.status.value,
    }


def _delta(
    before: Mapping[str, dict[str, Any]], now: Mapping[str, dict[str, Any]]
) -> dict[str, list[dict[str, Any]]]:
    """Compare two results by instance. Both map a key of the instance to its JSON form."""
    return {
        "added": [shape for key, shape in now.items() if key not in before],
        "changed": [s for key, s in now.items() if key in before and before[key] != s],
        "removed": [shape for key, shape in before.items() if key not in now],
    }


def _delta_text(
    index: int, name: str, delta: Mapping[str, list[dict[str, Any]]], total: int
) -> str:
    """Describe a change: a line for each instance that was added, changed or removed."""
    signs = {"added": "+", "changed": "~", "removed": "-"}
    lines = [
        f"  {signs[kind]} {shape['id']} on {shape['node']} {shape['address']} {shape['status']}"
        for kind, shapes in delta.items()
        for shape in shapes
    ]
    return "\n".join([f"[{index}] {name}: {total} instances", *lines])
