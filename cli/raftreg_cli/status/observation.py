"""The facts that `raftreg status` collects about servers, hosts and checks. Pure."""

from typing import TYPE_CHECKING

import msgspec

from raftreg.client.history.records import HistoryStatus
from raftreg.problems import Problem
from raftreg.problems.hosts import HostsJson
from raftreg.problems.json import ProblemListJson
from raftreg.server.catalog.problems import FailingCheck
from raftreg.server.cluster.members import Member
from raftreg_cli.hidden_rows import OLD_S

if TYPE_CHECKING:
    from raftreg.schema.datacenters import DatacenterJson


class Observation(msgspec.Struct, frozen=True, kw_only=True):
    """State of the registry, as one of its servers or agents reports it.

    Attributes:
        asked: Name of the host that answered.
        is_server: That host is a server, not an agent.
        version: Version of raftreg on that host; "" if unknown.
        servers: Servers of the cluster; empty when no server could be reached.
        leader_address: Raft address of the leader, which needs no permission; "" for none.
        listing: The servers' list of problems; None: unknown.
        own_problems: Problems that `asked` reports about its host.
        failure_code: Exit code of the error by which all that needs a permission is unknown; 0 for
            none.
        hides_host: The token lacks `agent:read` on `asked`, so `own_problems` are not all.
        lacks_lists: A request for the hosts, services, checks or problems has failed.
        hosts: Number of hosts in the catalog.
        silent_hosts: Hosts whose agents do not renew their leases.
        loopback_hosts: Hosts that announce a loopback address.
        services: Number of services.
        checks: Checks that are critical or warning, the worst first.
        maintenance: Instances and hosts in maintenance mode.
        registrars: Age of the last comparison for the node of each Kubernetes registrar, in
            seconds; None: unknown.
        age_s: Age of the data on hosts and services, in seconds; see `Response.age_s`.
        disk_free: Free share of the disk of `asked`, 0 to 1; None: unknown.
        clock_ahead_s: Seconds by which the clock of `asked` is ahead of another clock; None:
            unknown.
        clock_of: The other clock: "the servers'" or "this host's".
        history: History of a server; None: unknown.
        history_text: Its description, with local times.
        datacenters: The other datacenters; empty if they are unknown.
    """

    asked: str
    is_server: bool
    version: str = ""
    servers: tuple[Member, ...] = ()
    leader_address: str = ""
    listing: ProblemListJson | None = None
    own_problems: tuple[Problem, ...] = ()
    failure_code: int = 0
    hides_host: bool = False
    lacks_lists: bool = False
    hosts: int = 0
    silent_hosts: tuple[str, ...] = ()
    loopback_hosts: tuple[str, ...] = ()
    services: int = 0
    checks: tuple[FailingCheck, ...] = ()
    maintenance: tuple[str, ...] = ()
    registrars: dict[str, float | None] = {}
    age_s: float = 0.0
    disk_free: float | None = None
    clock_ahead_s: float | None = None
    clock_of: str = "the servers'"
    history: HistoryStatus | None = None
    history_text: str = ""
    datacenters: tuple[DatacenterJson, ...] = ()

    @property
    def leader(self) -> str | None:
        """Name of the leader, or its address if the servers are unknown; None without one."""
        if not self.servers:
            return self.leader_address or None
        return next((server.name for server in self.servers if server.leader), None)

    @property
    def is_current(self) -> bool:
        """True if the data on hosts and services follow the leader."""
        is_frozen = self.age_s > OLD_S or self.reports("view_frozen", "view_empty")
        return self.leader is not None and not is_frozen and not self.lacks_lists

    @property
    def hides_servers(self) -> bool:
        """True if the servers are unknown because the token reads hosts, but not all else."""
        is_limited = self.listing is not None and not self.listing.complete
        return is_limited and self.hosts > 0 and not self.servers

    @property
    def away(self) -> HostsJson:
        """The missing and the drained hosts; none without the servers' list."""
        return self.listing.hosts if self.listing else HostsJson()

    def reports(self, *codes: str) -> bool:
        """Return whether the host reports a problem with one of these codes."""
        return any(problem.code in codes for problem in self.own_problems)
