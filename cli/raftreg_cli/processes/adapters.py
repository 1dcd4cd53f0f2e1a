"""Adapters between the parts of a server process: state, replica, agent, DNS and checks."""

import asyncio
import importlib.util
import math
from collections.abc import Callable
from copy import copy
from random import Random
from typing import Final

from raftreg.config import ServerSettings
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import Command
from raftreg.core.expiry.absences import critical_s
from raftreg.core.mesh.reads import ingress_instances
from raftreg.core.results import TxnResult
from raftreg.core.view.delta import CatalogDelta
from raftreg.dns.backends import QueryAnswer, QueryLookup, QueryRow
from raftreg.dns.visible_view import VisibleView
from raftreg.http.reads.watch import WatchHub
from raftreg.mesh.outside import is_listed_instance
from raftreg.model import SERF_HEALTH, Status
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.checks import CheckKind
from raftreg.server.app import RegistryServer
from raftreg.server.machine import RegistryMachine
from raftreg_agent.access.decisions import DnsIdentity
from raftreg_agent.access.tokens import ProcessTokens
from raftreg_agent.checks.default_runners import default_runners
from raftreg_agent.checks.external import ExternalChecks
from raftreg_agent.mesh.config_service import Registry

#: Time without a leader after which a server runs no external checks. The other servers then run
#: them: they see this server's lease end after about the same time.
_CUT_OFF_S: Final = 3.0
_POLL_S: Final = 0.05
#: Published with every change of access control.
ACCESS: Final[Topic] = ("acl", "")


async def until(condition: Callable[[], bool]) -> None:
    """Wait until a condition holds."""
    while not condition():  # noqa: ASYNC110 - the replica has no event for its age
        await asyncio.sleep(_POLL_S)


def mesh_registry(replica: ReplicaAPI, machine: RegistryMachine) -> Registry:
    """Return the state of this server, from which the agent configures its proxies.

    It becomes ready when a leader has confirmed the state once. A server that is still reading its
    log would tell the proxies that no service has instances.
    """
    hub = WatchHub()
    machine.on_change(lambda topics, deltas, index: hub.publish(topics))

    async def ready() -> None:
        await until(lambda: replica.state_age_s() < math.inf)

    return Registry(
        catalog=lambda: machine.state.catalog,
        entries=lambda: machine.state.config,
        hub=hub,
        ready=ready,
    )


def dns_view(machine: RegistryMachine, tokens: ProcessTokens, identity: DnsIdentity) -> VisibleView:
    """Return the part of this server's catalog that DNS may show.

    It follows the changes of access control and of this process's tokens.
    """
    view = VisibleView(lambda: machine.state.catalog, identity.rights)

    def changed(topics: tuple[Topic, ...], *_: object) -> None:
        if ACCESS in topics or ALL in topics:
            view.refresh()

    machine.on_change(changed)
    tokens.on_change(view.refresh)
    return view


def ingress_lookup(machine: RegistryMachine, view: Callable[[], Catalog]) -> QueryLookup:
    """Return the DNS backend that finds the ingress gateways of a service.

    Args:
        machine: Holds the configuration.
        view: Returns the part of the catalog that DNS may show.
    """

    async def lookup(name: str, source_address: str) -> QueryAnswer | None:
        del source_address
        state = copy(machine.state)
        state.catalog = view()
        found = ingress_instances(state, name).value
        rows = tuple(
            QueryRow(node=entry.node, instance=entry.service, status=entry.status)
            for entry in found
        )
        return QueryAnswer(service=name, rows=rows) if rows else None

    return lookup


class StateFreshness:
    """Age of this server's state, for DNS (a `raftreg.dns.backends.Freshness`).

    Args:
        replica: The server's replica.
        timeout_s: Longest wait for a read index, in seconds.
    """

    def __init__(self, replica: ReplicaAPI, timeout_s: float) -> None:
        self._replica = replica
        self._timeout_s = timeout_s

    def age_s(self) -> float | None:
        """Return `ReplicaAPI.state_age_s`, which may be infinite."""
        return self._replica.state_age_s()

    async def confirm(self) -> None:
        """Return when the state holds all that was committed before the call.

        Raises:
            NoLeader: No majority confirmed it in time.
        """
        await self._replica.read_index(self._timeout_s)


class ServerRegistry:
    """Access of external checks to this server (an `ExternalRegistry`).

    Args:
        name: Name of this server.
        replica: The server's replica.
        machine: State machine that holds the catalog.
        server: Writes commands.
        probes_all: The setting `external_checks.enabled`.
    """

    def __init__(
        self,
        name: str,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        server: RegistryServer,
        *,
        probes_all: bool,
    ) -> None:
        self._probes_all = probes_all
        self._name = name
        self._replica = replica
        self._machine = machine
        self._server = server

    def me(self) -> str:
        """Return the name of this server."""
        return self._name

    def members(self) -> frozenset[str]:
        """Return the names of the servers with a passing lease; empty without a leader for 3 s."""
        status = self._replica.status()
        age_s = status.leader_contact_age_s
        if status.leader_id is None or age_s is None or age_s > _CUT_OFF_S:
            return frozenset()
        return frozenset(server.name for server in status.servers if self._is_alive(server.name))

    def probes(self, node: str, service_id: str) -> bool:
        """Return whether servers run the checks of an instance; "": those of the host itself."""
        return self._probes_all or is_listed_instance(self._machine.state.config, node, service_id)

    def critical_s(self, node: str, check_id: str) -> float:
        """Return the seconds for which a check has been critical; 0 if that is unknown."""
        return critical_s(self._machine.state, node, check_id, self._replica.cluster_time_ms())

    def _is_alive(self, name: str) -> bool:
        """Return whether a server's agent renews its lease."""
        lease = self.catalog().check(name, SERF_HEALTH)
        return lease is not None and lease.status is Status.PASSING

    def catalog(self) -> Catalog:
        """Return the present catalog of this server."""
        return self._machine.state.catalog

    def on_change(
        self,
        changed: Callable[[tuple[Topic, ...], tuple[CatalogDelta, ...], int], None],
    ) -> None:
        """Add a listener for changes of the state."""
        self._machine.on_change(changed, ignores_keys=True)

    async def write(self, command: Command) -> bool:
        """Apply a command; return False when one of its conditions did not hold."""
        result = (await self._server.write(command)).result
        return result.ok if isinstance(result, TxnResult) else bool(result)


def external_checks(
    settings: ServerSettings, registry: ServerRegistry, clock: Clock, rng: Random
) -> ExternalChecks:
    """Create the runner of this server's share of the checks of hosts without an agent."""
    runners = default_runners()
    if importlib.util.find_spec("grpc") is None:
        del runners[CheckKind.GRPC]
    return ExternalChecks(
        registry,
        runners,
        settings.external_checks,
        clock,
        rng,
        forget_after_s=settings.reap_after_s,
    )


def raft_stats(replica: ReplicaAPI) -> dict[str, dict[str, str]]:
    """Return the groups `raft` and `consul` of `Stats` in /v1/agent/self, with Consul's names.

    With a key or certificates for Raft, `raft_credentials` has the fingerprints of each server.
    """
    status = replica.status()
    contact_s = status.leader_contact_age_s
    credentials = {
        server.name: status.credentials.get(server.id, "not connected") for server in status.servers
    }
    return {
        **({"raft_credentials": credentials} if status.credentials else {}),
        "raft": {
            "state": status.role.value.capitalize(),
            "term": str(status.term),
            "commit_index": str(status.commit_index),
            "applied_index": str(status.applied_index),
            "last_log_index": str(status.last_log_index),
            "last_snapshot_index": str(status.last_snapshot_index),
            "last_contact": "never" if contact_s is None else f"{contact_s * 1000:.0f}ms",
            "num_peers": str(max(0, len(status.servers) - 1)),
            "feature_level": str(status.level),
        },
        "consul": {
            "server": "true",
            "leader": str(status.leader_id == status.id).lower(),
            "leader_addr": next(
                (server.address for server in status.servers if server.id == status.leader_id), ""
            ),
        },
    }
