"""Problems that follow from the state of an agent: its lease, registrations, view and address."""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from raftreg.client.failures import DENIALS
from raftreg.config import is_loopback
from raftreg.errors import NoLeader
from raftreg.http.readiness import Readiness
from raftreg.model import SERVER_SERVICE
from raftreg.problems import Problem, disk_problems
from raftreg.remote.servers import ServerFinder
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.wording import listed
from raftreg_agent.access.host_rights import (
    agent_token_remedy,
    program_remedy,
    service_token_remedy,
)
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts

#: Age from which a view counts as frozen, and changes as not sent. An election is over sooner.
LASTING_S: Final = 5.0
#: Refused rows that are listed; more of them have the same cause.
ROWS_SHOWN_MAX: Final = 10
DISK_EVERY_S: Final = 15.0
_NOT_FOUND: Final = "its services are not found"
_TAKEN_OUT: Final = "if the servers have a leader, its services are not found"
_READ_THE_LOG: Final = "The logs of this process and of the servers tell more."


def setup(
    parts: AppParts, local: LocalAgent, view: CatalogView, servers: ServerFinder
) -> Readiness:
    """Report these problems for `raftreg agent`, and answer its readiness probes."""
    readiness = Readiness(partial(why_not_ready, local, view))
    parts.routes(readiness)
    parts.loop("disk", partial(watch_disk, local))
    parts.problems(partial(host_problems, local, view, join=lambda: servers.seeds))
    return readiness


def host_problems(
    local: LocalAgent,
    view: CatalogView | None = None,
    *,
    why_no_leader: Callable[[], str] = str,
    join: Callable[[], list[str]] = list,
) -> Iterator[Problem]:
    """Yield the problems of a host, causes before their effects.

    Args:
        local: Its agent.
        view: Its copy of the catalog; None in a server.
        why_no_leader: Returns why this server can have no leader; "" if it can, and in an agent.
        join: Returns the present `join` of an agent.
    """
    cause = (
        _no_leader(why_no_leader())
        or _not_admitted(local)
        or _token_refused(local, view)
        or _cut_off(local, view, join)
    )
    if cause is not None:
        yield cause
    if view is not None:
        yield from _of_view(view, has_cause=cause is not None)
    yield from _refused_rows(local)
    for name in local.host.denied.services():
        fact = f"A program of this host may not register the service {name}."
        yield Problem("registration_refused", fact, program_remedy(local, name))
    yield from _loopback(local, view)
    for error in dict.fromkeys(local.tokens.unreadable.values()):
        fact = f"A token file can't be used, so its last token stays in use: {error}."
        yield Problem("token_file_unusable", fact, "Correct it: the next start fails with it.")


async def watch_disk(local: LocalAgent) -> None:
    """Report a nearly full disk of an agent's data directory, until cancelled."""
    while directory := local.settings.data_dir:
        await asyncio.sleep(DISK_EVERY_S)
        free = None
        with suppress(OSError, ZeroDivisionError):
            usage = await asyncio.to_thread(shutil.disk_usage, directory)
            free = usage.free / (usage.used + usage.free)
        local.problems.replace("disk", disk_problems(local.node.name, free))


def why_not_ready(local: LocalAgent, view: CatalogView) -> str:
    """Return why an agent is not ready, in words that everybody may read; "" if it is.

    An old copy of the catalog is enough: an outage of the servers must not make all hosts unready.
    """
    row = view.catalog.nodes.get(local.node.name)
    if not view.ready.is_set():
        fact = "This agent has no copy of the catalog yet."
    elif row is None or row.id != local.node.id or _not_admitted(local) is not None:
        fact = "This host is not registered."
    else:
        return ""
    cause = _token_refused(local, view) or _cut_off(local, view)
    return f"{fact} {cause.fact}" if cause is not None and cause.public else fact


def _no_leader(reason: str) -> Problem | None:
    if not reason:
        return None
    fact = f"There is no leader, so changes are refused: {reason}."
    if "are connected" not in reason:  # other reasons name their own remedy
        return Problem("no_leader", fact, "", public=True)
    return Problem("servers_missing", fact, "Start the missing servers.", public=True)


def _not_admitted(local: LocalAgent) -> Problem | None:
    claim, node = local.lease.claim, local.node.name
    if claim.granted.is_set():
        return None
    if claim.obstacle:
        return Problem(
            "name_in_use",
            f"This host is not registered: {claim.obstacle}.",
            "Stop one of the two agents, or give this one another --node.",
        )
    if claim.refusal is not None:
        fact = f"{node} is not registered: {claim.refusal.message}."
        return Problem("not_admitted", fact, "Correct the settings, and restart the agent.")
    return None


def _token_refused(local: LocalAgent, view: CatalogView | None) -> Problem | None:
    reasons = (local.lease.outage.reason, local.registrar.outage.reason, view and view.refusal)
    reason = next((each for each in reasons if each and each.startswith(DENIALS)), "")
    if not reason:
        return None
    node = local.node.name
    if not local.tokens.agent:
        fact = f"The agent of {node} has no token, and access control is enforced"
    elif reason.startswith(DENIALS[0]):
        fact = f"The token of the agent of {node} does not exist, or has expired"
    else:
        fact = f"The token of the agent of {node} lacks a permission ({_short(reason)})"
    effect = "" if local.lease.held and not local.registrar.outage.lasts else f": {_NOT_FOUND}"
    return Problem("token_refused", f"{fact}{effect}.", agent_token_remedy(local), public=True)


def _cut_off(
    local: LocalAgent, view: CatalogView | None, join: Callable[[], list[str]] = list
) -> Problem | None:
    """Return why the lease is lost, or why changes do not reach the registry."""
    lease, syncs, node = local.lease, local.registrar.outage, local.node.name
    if lease.failing and not lease.held:
        reason = lease.outage.reason
        if reason.startswith(NoLeader.TEXT):
            return _no_leader(reason.partition(": ")[2] or "an election is in progress")
        if view is not None and not view.address:
            named = f" ({listed(join())})" if join() else ""
            return Problem(
                "no_server",
                f"{node} reaches no server ({reason}): {_NOT_FOUND}, and changes are refused.",
                f"Run `raftreg status` on a server, and compare its address with `join`{named}.",
                public=True,
            )
        fact = f"The lease of {node} is not renewed ({reason}): {_TAKEN_OUT}."
        return Problem("lease_not_renewed", fact, _READ_THE_LOG, public=True)
    if not lease.held:
        fact = f"{node} has no lease yet: {_NOT_FOUND}."
        return Problem("lease_not_renewed", fact, "Ask again in a few seconds.", public=True)
    if syncs.lasted_s > LASTING_S:
        return Problem(
            "changes_not_synced",
            f"The registry lacks the last changes of services and checks on {node} "
            f"({syncs.reason}).",
            _READ_THE_LOG,
        )
    return None


def _of_view(view: CatalogView, *, has_cause: bool) -> Iterator[Problem]:
    remedy = "" if has_cause else "Check that the servers have a leader, and can be reached."
    age_s = view.age_s
    if age_s is None:
        fact = "This agent has no copy of the registry yet: its DNS finds no service."
        yield Problem("view_empty", fact, remedy, public=True)
    elif age_s > LASTING_S or view.refusal:
        fact = (
            f"This agent's copy of the registry is {age_s:.0f} s old: DNS and stale reads give old "
            "answers."
        )
        yield Problem("view_frozen", fact, remedy, public=True)


def _refused_rows(local: LocalAgent) -> Iterator[Problem]:
    """Yield the rows that the registry refuses, without the checks of refused services."""
    refused, state = local.ledger.refused, local.state
    rows = []
    for key, reason in refused.items():
        kind, _, row_id = key.partition(" ")
        check = state.checks.get(row_id) if kind == "check" else None
        service_id = row_id if check is None else check.definition.service_id
        if check is None or f"service {service_id}" not in refused:
            rows.append((key, reason, state.services.get(service_id)))
    for key, reason, service in rows[:ROWS_SHOWN_MAX]:
        remedy = "Correct its definition, and register it again."
        if service is not None and reason.startswith(DENIALS):
            owner = state.services.get(service.sidecar_of, service)
            remedy = service_token_remedy(owner.row.name)
        fact = f"The registry refuses the {key} ({_short(reason)})."
        yield Problem("registration_refused", fact, remedy)
    if len(rows) > ROWS_SHOWN_MAX:
        fact = f"The registry refuses {len(rows) - ROWS_SHOWN_MAX} more services and checks."
        yield Problem("registration_refused", fact, "The log of this agent names them.")


def _loopback(local: LocalAgent, view: CatalogView | None) -> Iterator[Problem]:
    """Yield a problem if this host announces a loopback address, and a server is on the network."""
    node, catalog = local.node, local.catalog()
    if not is_loopback(node.address):
        return
    servers = [catalog.nodes[row.node].address for row in catalog.instances(SERVER_SERVICE)]
    if view is not None:
        servers.append(urlsplit(view.address).hostname or "")
    if any(_is_on_network(address) for address in servers):
        yield Problem(
            "loopback_announced",
            f"{node.name} announces the address {node.address}, but its cluster is on the network: "
            "other hosts can't reach its services.",
            "Set `advertise` to an address of this host on that network, and restart the process.",
        )


def _short(reason: str) -> str:
    """Return an error without the words that all denials have."""
    return reason.removeprefix(f"{DENIALS[1]}: ").partition(". The anonymous token")[0]


def _is_on_network(host: str) -> bool:
    """Return whether a host is an IP address other than loopback. A name may stand for either."""
    try:
        return not ip_address(host).is_loopback
    except ValueError:
        return False
