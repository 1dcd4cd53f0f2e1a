"""`raftreg services`: registration and state of services."""

import re
import shlex
from collections.abc import Mapping
from contextlib import aclosing, suppress
from typing import Any

import click
import msgspec

from raftreg.client.options import Read, segment
from raftreg.client.records import HealthEntry
from raftreg.config import join_host_port
from raftreg.errors import NotFound, RaftregError
from raftreg.model import SERF_HEALTH, Status
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.harms import confirm, harms
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns, printable
from raftreg_cli.values import not_blank

_NAMED_MAX = 20
_STATUSES = ("passing", "warning", "critical")
_Entry = Mapping[str, Any]


@click.group(cls=LazyGroup, found_at={"register": "raftreg_cli.commands.register:register"})
def services() -> None:
    """List, register and remove services."""


@services.command("list")
@reads
@in_datacenter
@with_client
async def list_(call: Call, read: Read) -> None:
    """List services with their tags and the health of their instances.

    The checks of a sidecar count for its instance. Only JSON has rows for the sidecars themselves.
    """
    # Only this list has the services whose instances are all hidden from the token.
    tags = await call.client.catalog.services(read=read)
    # A program may be registered only by its sidecar, so this one may have further names.
    found = {row["Name"]: row for row in await call.services(**read.params(), sidecars="")}
    sidecars = {}
    if tags.keys() - found.keys():
        proxies = await call.services(**read.params(filter='Kind == "connect-proxy"'))
        sidecars = {row["Name"]: row for row in proxies if row["Name"] not in found}
    found |= sidecars
    shapes = [
        _summary(name, tags.get(name, []), found.get(name, {})) for name in sorted({*tags, *found})
    ]
    headers = ("SERVICE", "INSTANCES", "PASSING", "WARNING", "CRITICAL", "TAGS")
    rows = [
        (s["name"], s["instances"], *(s[status] for status in _STATUSES), ",".join(s["tags"]))
        for s in shapes
        if s["name"] not in sidecars
    ]
    call.show(shapes, columns(headers, rows))


def _summary(name: str, tags: list[str], row: _Entry) -> dict[str, Any]:
    counts = {status: row.get(status.title(), 0) for status in _STATUSES}
    return {"name": name, "tags": tags, "instances": sum(counts.values()), **counts}


@services.command("show")
@click.argument("name")
@reads
@in_datacenter
@with_client
async def show_(call: Call, name: str, read: Read) -> None:
    """Show the instances of a service and their checks; exit code 4 when there is none.

    The checks of an instance include those of its sidecar.
    """
    found = await call.get(f"/v1/health/service/{segment(name)}", sidecars="", **read.params())
    if not found:
        command = f"raftreg services list{call.where}"
        raise NotFound(f"no service {name!r} is registered; `{command}` lists services")
    headers = ("INSTANCE", "NODE", "ADDRESS", "VERSION", "CHECK", "STATUS", "OUTPUT")
    rows = [row for entry in found for row in _check_rows(entry)]
    call.show(found, columns(headers, rows))


@services.command("deregister")
@click.argument("service_id", metavar="ID", type=not_blank)
@click.option(
    "--node", type=not_blank, help="Remove it from the catalog of this host, not from an agent."
)
@harms("leaves the instance registered, as on another host")
@in_datacenter
@with_client
async def deregister(call: Call, service_id: str, node: str | None) -> None:
    """Remove an instance. It is no error if ID is registered nowhere.

    Run it on the instance's host; elsewhere the command refuses, and names that host. --node is for
    a host without a running agent: agents register their services again.
    """
    if call.client.datacenter and not node:
        raise click.UsageError("--datacenter needs --node, a host of that datacenter")
    entry = await call.client.catalog.node(node) if node else None
    if node:
        found = service_id.lower() in (
            each.id.lower() for each in (entry.services if entry else ())
        )
    else:
        found = await call.client.agent.service(service_id) is not None
    text = f"{node or 'this agent'} has no instance with the ID {service_id!r}."
    if not found and (lines := await _others(call, service_id, entry.node.name if entry else "")):
        confirm("\n".join([f"This removes nothing: {text}", *lines]))
    if node:
        if found and entry and await _has_live_agent(call, entry.node.name):
            fact = f"The agent on {node} registers {service_id} again if it still has it."
            confirm(f"{fact} {_removal(service_id, entry.node.name)}")
        await call.client.catalog.deregister(node, service_id=service_id)
    else:
        await call.client.agent.deregister_service(service_id)
    text = f"Deregistered {service_id}." if found else f"Nothing to remove: {text}"
    text += await _outside_advice(call, node) if found and node else ""
    call.show({"id": service_id, "deregistered": found}, text)


async def _has_live_agent(call: Call, node: str) -> bool:
    checks = await call.client.health.node(node)
    return any((each.check_id, each.status) == (SERF_HEALTH, Status.PASSING) for each in checks)


def _has_agent(node_id: str, meta: Mapping[str, str] | None) -> bool:
    from raftreg_cli.external.plan import has_agent  # noqa: PLC0415  # heavy

    return has_agent({"ID": node_id, "Meta": meta})


def _removal(service_id: str, node: str) -> str:
    return f"Run on {node}: raftreg services deregister {shlex.quote(service_id)}"


async def _others(call: Call, word: str, node: str) -> list[str]:
    """Return the command that removes each of the first instances with this ID or service name.

    Letter case does not count. With a `node`, only the instances of that host count.
    """
    rows: list[_Entry] = []
    text = msgspec.json.encode(f"(?i)^{re.escape(word)}$").decode()
    query = {"filter": f"ServiceID matches {text} or ServiceName matches {text}", "stale": ""}
    with suppress(RaftregError, KeyError):
        for name in [*await call.get("/v1/catalog/services", **query)][:_NAMED_MAX]:
            found = await call.get(f"/v1/catalog/service/{segment(name)}", **query)
            rows += [row for row in found if node in {"", row["Node"]}]
        if rows and not call.client.datacenter:  # the catalog may lag behind this agent
            own = (await call.client.agent.self())["Config"]["NodeName"]
            rows = [row for row in rows if (row["Node"], row["ServiceID"]) != (own, word)]
    lines = [await _advice(call, row) for row in rows[:_NAMED_MAX]]
    return lines + [f"There are {len(rows)} in all."] * (len(rows) > _NAMED_MAX)


async def _advice(call: Call, row: _Entry) -> str:
    """Say how to remove the instance of a catalog row."""
    id_, node = row["ServiceID"], row["Node"]
    if _has_agent(row["ID"], row["NodeMeta"]):
        return f"{node} has {id_}. {_removal(id_, node)}"
    command = (
        f"raftreg services deregister {shlex.quote(id_)}{call.where} --node {shlex.quote(node)}"
    )
    return f"{node} has {id_}.{await _outside_advice(call, node) or f' It has no agent: {command}'}"


async def _outside_advice(call: Call, node: str) -> str:
    """Return a further line about the node of an outside service; "" for another node."""
    from raftreg_cli.external.advice import removal  # noqa: PLC0415  # heavy

    advice = await removal(call, node)
    return advice and f"\n{printable(advice)}"


@services.command("watch")
@click.argument("name")
@click.option("--tag", "tags", multiple=True, help="Only instances with this tag.")
@click.option("--passing", is_flag=True, help="Only healthy instances.")
@in_datacenter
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


def _check_name(check: Mapping[str, Any], instance: str) -> str:
    of_sidecar = check.get("ServiceID", "") not in ("", instance)
    return f"{'sidecar: ' if of_sidecar else ''}{check['Name'] or check['CheckID']}"


def _output(check: Mapping[str, Any]) -> str:
    """Return the output of a check; of a maintenance check its reason."""
    return str(check["Notes" if check.get("Type") == "maintenance" else "Output"])


def _check_rows(entry: Mapping[str, Any]) -> list[tuple[str, ...]]:
    """Return a row for each check of an instance, or one row if it has no checks."""
    service, node = entry["Service"], entry["Node"]
    address = join_host_port(service["Address"] or node["Address"], service["Port"])
    instance = (
        service["ID"],
        node["Node"],
        address,
        (service.get("Meta") or {}).get("version", "-"),
    )
    checks = entry["Checks"] or [{"Name": "-", "Status": "-", "Output": ""}]
    return [
        (
            *instance,
            _check_name(check, service["ID"]),
            check["Status"],
            " ".join(_output(check).split())[:80],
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
    return "\n".join([f"[{index}] {name}: {total} instances", *map(printable, lines)])
