"""`raftreg reload`: makes the agent or server of one host read its files again."""

from typing import Any, Final

import click

from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg_cli.call import Call, with_client
from raftreg_cli.harms import harmless
from raftreg_cli.output import printable
from raftreg_cli.status.host import host_report

#: Codes of the problems that a reload can leave although it succeeds.
_LEFT_BY_RELOAD: Final = frozenset({"restart_needed", "token_file_unusable"})


@click.command()
@harmless
@with_client
async def reload(call: Call) -> int:
    """Reload the settings, definitions and certificates of this host's agent or server.

    The command names the services and checks that have changed, and the settings that need a
    restart. If a file is invalid, its previous definitions stay in force.
    """
    require_one_address(call)
    before = await _definitions(call)
    try:
        await call.client.agent.reload()
    except InvalidRequest as error:
        raise ConfigurationError(
            f"{error.message}\nWhat the file defined before stays in force. Correct it and reload "
            "again: the next start would fail with it."
        ) from None
    after = await _definitions(call)
    changes = {
        "added": sorted(after.keys() - before.keys()),
        "changed": sorted(name for name in after if before.get(name, after[name]) != after[name]),
        "removed": sorted(before.keys() - after.keys()),
    }
    report = await host_report(call.client)
    node = report.node if report else call.addresses[0]
    left = [each for each in report.problems if each.code in _LEFT_BY_RELOAD] if report else []
    lines = [
        f"{node} has read its settings, definitions, tokens and certificates again.",
        *(f"{how.title()}: {', '.join(names)}." for how, names in changes.items() if names),
        *map(str, left),
    ]
    shape = {"node": node, **changes, "problems": [str(each) for each in left]}
    call.show(shape, "\n".join(map(printable, lines)))
    return int(any(not each.warning for each in left))


async def _definitions(call: Call) -> dict[str, Any]:
    """Return the services and checks of the host that the token may read, without their health."""
    services = await call.get("/v1/agent/services")
    checks = await call.get("/v1/agent/checks")
    return {f"service {id_}": row for id_, row in services.items()} | {
        f"check {id_}": row | {"Status": "", "Output": ""} for id_, row in checks.items()
    }


def require_one_address(call: Call) -> None:
    """Refuse a list of addresses: after a failure the command would change another host."""
    if len(call.addresses) > 1:
        raise click.UsageError("this command is for one host: give --http-addr one address")
