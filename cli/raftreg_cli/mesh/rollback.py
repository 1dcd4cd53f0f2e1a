"""`raftreg mesh rollback`: undoes the last change of a service's routing."""

from collections.abc import Mapping
from typing import Any

import click

from raftreg.client.options import segment
from raftreg.mesh.rollout.split_plan import shares_text
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, with_client
from raftreg_cli.config.batch import change_lines
from raftreg_cli.config.cut_calls import cuts_calls, try_write, warn
from raftreg_cli.output import printable


@click.command("rollback")
@click.argument("service")
@cuts_calls
@with_author
@with_client
async def rollback(call: Call, service: str, author_headers: Mapping[str, str]) -> None:
    """Roll back the last change of the router, splitter and resolver of SERVICE.

    Entries that were written together are restored together. Each further rollback undoes the
    change before. The first split is not deleted: the old version gets all traffic, and the new
    version none. `raftreg config history` lists the versions.
    """
    path = f"/v1/mesh/rollback/{segment(service)}"
    planned = (await call.client.request("PUT", path, params={"dry-run": ""})).json()
    cuts = await try_write(call, [_operation(change) for change in planned["Changes"]])
    # No retry after a lost response: the server would plan the next undo.
    response = await call.client.request("PUT", path, headers=author_headers, idempotent=False)
    result = response.json()
    splits = [(change["Entry"] or {}).get("Splits") for change in result["Changes"]]
    shares = [printable(f"{service}: {shares_text(service, legs)}") for legs in splits if legs]
    done = f"Written as revision {result['Revision']}."
    call.show(result, "\n".join([*change_lines(result), done, *shares]))
    warn(cuts)


def _operation(change: Mapping[str, Any]) -> dict[str, Any]:
    key = {"Kind": change["Kind"], "Name": change["Name"]}
    return {"Delete": key} if change["Entry"] is None else {"Write": change["Entry"] | key}
