"""`raftreg mesh forward`: calls services of a cluster from a machine without an agent."""

from random import SystemRandom

import click

from raftreg.client.access.defaults import LOCAL_AGENT
from raftreg.client.options import segment
from raftreg.mesh.local_upstreams import parse_upstreams
from raftreg.runtime.clock import SystemClock
from raftreg_cli.call import Call, with_client


@click.command()
@click.argument("upstreams", nargs=-1, required=True, metavar="NAME:PORT...")
@click.option(
    "--service",
    required=True,
    metavar="SERVICE",
    help="Service that makes the calls. The token needs service:write on it, as its owner has.",
)
@with_client
async def forward(call: Call, upstreams: tuple[str, ...], service: str) -> None:
    """Call services through local ports, from a machine without an agent.

    \b
    raftreg mesh forward api:9191 --service web
    curl http://127.0.0.1:9191/    # calls api

    The calls go to the instances by mutual TLS, so this machine needs a route to their sidecars.
    Intentions, routes and retries apply as for SERVICE itself. Every user of this machine can use
    the ports. The command runs until it is interrupted, or until the token loses its right.
    """  # noqa: D301  # click reads the \b
    from raftreg.dataplane.agent_client import AgentClient  # noqa: PLC0415  # heavy; not for --help
    from raftreg.dataplane.forward import Forward  # noqa: PLC0415  # as above
    from raftreg_cli.processes import logs  # noqa: PLC0415  # as above

    called = parse_upstreams(upstreams, LOCAL_AGENT)
    places = {(each.address or LOCAL_AGENT, each.port): each.name for each in called}
    await call.get(f"/v1/agent/connect/ca/leaf/{segment(service)}")  # fails without the right
    logs.configure("text", "warning")

    def opened() -> None:
        for (address, port), name in places.items():
            row = {"Address": address, "Port": port, "Upstream": name, "Service": service}
            call.show_line(row, f"{address}:{port} calls {name} as {service}.")

    (first, *others), token = call.addresses, call.client.present_token
    async with AgentClient(first, token=token, tls=call.tls, others=others) as servers:
        await Forward(servers, service, places, SystemClock(), SystemRandom()).run(opened)
