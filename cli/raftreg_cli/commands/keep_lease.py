"""`raftreg operator keep-lease`: renews the lease of a host while a program restarts its process.

A planned restart needs no help, unless version 0.2 takes part: its processes do not extend their
lease, and its servers forget an extension when the leader changes.
"""

import asyncio
from typing import Final

import click

from raftreg.errors import Conflict, NotFound, RaftregError
from raftreg.model import SERF_HEALTH, Status
from raftreg.runtime import stderr
from raftreg_cli.call import Call, with_client
from raftreg_cli.supervise import child

#: Term of each renewal. The last one lasts until the new process has renewed the lease itself.
_TTL_S: Final = 30.0
#: A new leader gives each host 3 s. In that time a silent server must be left for the next one.
_EVERY_S: Final = 0.25
_DEADLINE_S: Final = 1.0
_FAILURES_REPORTED: Final = 5


@click.command("keep-lease")
@click.argument("host")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@with_client
async def keep_lease(call: Call, host: str, command: tuple[str, ...]) -> int:
    """Renew the lease of HOST while a program restarts it, in an upgrade from or to version 0.2.

    \b
    raftreg operator keep-lease --http-addr s1:8500,s2:8500,s3:8500 web-1 -- \\
        systemctl restart raftreg-agent

    Name all servers in --http-addr. The token needs node:write for HOST. The program runs only if
    the lease can be renewed. Exits with the program's code.
    """  # noqa: D301  # click reads the \b
    checks = await call.client.health.node(host)
    lease = next((check for check in checks if check.check_id == SERF_HEALTH), None)
    if lease is None:
        raise NotFound(f"no host {host!r} with an agent is registered; `raftreg nodes` lists hosts")
    if lease.status is not Status.PASSING:
        raise Conflict(f"the lease of {host} has ended already: restart it without this command")
    try:
        await _renew(call, lease.node, deadline_s=None)
    except NotFound:
        raise click.UsageError("an agent has answered: name the servers in --http-addr") from None
    stderr.write_in_background()
    async with child.started(command) as program, asyncio.TaskGroup() as tasks:
        renewing = tasks.create_task(_keep_renewing(call, lease.node))
        code = await program.wait()
        renewing.cancel()
    return code


async def _keep_renewing(call: Call, host: str) -> None:
    """Renew until cancelled. Print a warning if that fails for longer than an election takes."""
    failures = 0
    while True:
        await asyncio.sleep(_EVERY_S)
        try:
            await _renew(call, host, _DEADLINE_S)
            failures = 0
        except RaftregError as error:
            failures += 1
            if failures == _FAILURES_REPORTED:
                click.echo(f"Warning: the lease is not renewed: {error.message}", err=True)


async def _renew(call: Call, host: str, deadline_s: float | None) -> None:
    claim = {"name": host, "ttl_s": _TTL_S, "revives": False}
    await call.client.request(
        "PUT", "/v1/internal/renew", json={"nodes": [claim]}, deadline_s=deadline_s
    )
