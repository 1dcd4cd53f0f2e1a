"""DNS of a server process: it answers from the server's state, with the tokens of its agent."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from raftreg.dns.backends import Backends
from raftreg.dns.server import DnsServer
from raftreg.errors import RaftregError
from raftreg.remote.forwarding.other_datacenters import DatacenterClient
from raftreg.runtime.background import keep_running
from raftreg.server.app import RegistryServer
from raftreg.server.context import Context
from raftreg_agent.access.decisions import DnsIdentity
from raftreg_agent.catalog.dns_backends import backends_elsewhere
from raftreg_agent.local import LocalAgent
from raftreg_cli.processes.adapters import StateFreshness, dns_view, ingress_lookup, until

#: After the start, DNS waits this long for a leader before it answers from an older state.
_CATCH_UP_S = 1.5


def setup(
    server: RegistryServer,
    agent: LocalAgent,
    remote: DatacenterClient,
    spawn: Callable[[Coroutine[Any, Any, None]], None],
) -> DnsServer:
    """Build the DNS server; the caller starts and stops it.

    Args:
        server: The running server.
        agent: Its agent, which has the token for DNS and reports the problems.
        remote: Asks the server for names of other datacenters.
        spawn: Starts a task that ends with the process.
    """
    context, tokens = server.context, agent.tokens
    settings, machine = context.settings, context.machine
    identity = DnsIdentity(context.authorizer, tokens, lambda: int(context.clock.wall() * 1000))
    view, caught_up = dns_view(machine, tokens, identity), asyncio.Event()
    spawn(keep_running("DNS token", partial(identity.keep_fresh, view)))
    spawn(_catch_up(context, caught_up))
    server.queries.dns_token = lambda: tokens.dns
    dns = DnsServer(
        view.catalog,
        settings.dns,
        host=settings.dns_hosts,
        port=settings.dns_port,
        clock=context.clock,
        rng=context.rng,
        registry=server.parts.registry,
        backends=Backends(
            queries=server.queries.answer,
            ingress=ingress_lookup(machine, view.catalog),
            freshness=StateFreshness(context.replica, settings.http.read_timeout_s),
            ready=caught_up,
            remote=agent.remote,
            elsewhere=backends_elsewhere(
                remote, settings.node, lambda: tokens.dns, identity.version, agent.remote.directory
            ),
        ),
    )
    agent.problems.add_source(identity.problems)
    agent.problems.add_source(dns.problems)
    agent.watch.looks.append(dns.look)
    return dns


async def _catch_up(context: Context, done: asyncio.Event) -> None:
    """Set an event when the state has all committed writes; after `_CATCH_UP_S` old data do."""
    with suppress(RaftregError):
        await context.replica.read_index(_CATCH_UP_S)
    await until(context.reads.has_data)
    done.set()
