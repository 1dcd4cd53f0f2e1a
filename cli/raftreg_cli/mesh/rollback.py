"""`raftreg mesh rollback`: undoes the last change of a service's routing."""

from __future__ import annotations

from collections.abc import Mapping

import click

from raftreg.client.options import segment
from raftreg.errors import NotFound
from raftreg.mesh.rollout.rollback_plan import ROUTING_KINDS, steps_back
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, with_client
from raftreg_cli.config.batch import change_lines, send
from raftreg_cli.mesh.split import entry_of


@click.command("rollback")
@click.argument("service")
@with_author
@with_client
async def rollback(call: Call, service: str, author_headers: Mapping[str, str]) -> None:
    """Undo the last change of the router, splitter and resolver of SERVICE.

    Entries that were written together are restored together. Each further rollback undoes the
    change before. `raftreg config history` lists the versions.
    """
    # The indexes are read first, so that a change after them is refused, not overwritten.
    indexes = {
        kind: (await entry_of(call, kind, service)).get("ModifyIndex", 0) for kind in ROUTING_KINDS
    }
    path = f"/v1/mesh/config/{{}}/{segment(service)}/versions"
    known = {kind: await call.get(path.format(kind)) for kind in ROUTING_KINDS}
    operations = [
        {"Restore": {"Kind": kind, "Name": service, "Revision": revision}, "Cas": indexes[kind]}
        for kind, revision in steps_back(known).items()
    ]
    if not operations:
        raise NotFound(
            f"no earlier version of the router, splitter or resolver of {service!r} is known"
        )
    result = await send(call, operations, author_headers)
    done = f"Written as revision {result['Revision']}."
    call.show(result, "\n".join([*change_lines(result), done]))
