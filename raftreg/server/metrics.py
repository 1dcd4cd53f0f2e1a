"""Prometheus metrics of a server, read from plain counters at each scrape."""

import math
from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from raftreg.config.certificate_ends import End
from raftreg.http.access.url_tokens import UrlTokens
from raftreg.http.reads.watch import WatchHub
from raftreg.model import BRIDGE_TIMES, KUBERNETES_TIMES, SERF_HEALTH, SERVER_SERVICE, Status
from raftreg.problems.comparisons import ages_s
from raftreg.raft.api import ReplicaAPI, ReplicaStatus, Role
from raftreg.raft.metrics import Distribution, NodeMetrics
from raftreg.runtime.clock import Clock, SystemClock
from raftreg.server.cluster.autopilot import health_json, settings_of
from raftreg.server.expiry.keys import KeyExpiry
from raftreg.server.expiry.leases import Leases
from raftreg.server.history.recorder import Recorder
from raftreg.server.limits.quota import Quota
from raftreg.server.machine import RegistryMachine
from raftreg.server.snapshots.backups import Backups

#: For each kind of program that compares: the prefix of its times, its label, and the help text.
_COMPARISONS: Final = {
    "bridge": (
        BRIDGE_TIMES,
        "bridge",
        "Time since a bridge last had all hosts of Consul and raftreg on both sides",
    ),
    "kubernetes": (KUBERNETES_TIMES, "node", "Time since a registrar last compared its cluster"),
}


class ServerCollector(Collector):
    """Collects the metrics of a server.

    Args:
        replica: Gives Raft's status, and its counters if it has any.
        machine: Gives the size of the state.
        hub: Gives the number of blocking queries.
        leases: Gives the number of leases, the hold on their expiry, and signs of overload.
        expiry: Gives the number of expired keys.
        url_tokens: Gives the number of requests with a token in the URL.
        clock: Source of the time until the root certificate ends.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        hub: WatchHub,
        leases: Leases,
        expiry: KeyExpiry,
        url_tokens: UrlTokens,
        clock: Clock = SystemClock(),  # noqa: B008 (has no state)
    ) -> None:
        self._replica = replica
        self._machine = machine
        self._hub = hub
        self._leases = leases
        self._expiry = expiry
        self._url_tokens = url_tokens
        self._clock = clock

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics."""
        yield from self._raft()
        yield from self._registry()
        yield from self._silence()
        yield from self._comparisons()
        in_urls = CounterMetricFamily(
            "raftreg_url_tokens", "Requests with a token in the URL", labels=("client",)
        )
        for client, number in self._url_tokens.counts.items():
            in_urls.add_metric((client,), number)
        yield in_urls
        counters = counters_of(self._replica)
        if counters is not None:
            yield from _engine(counters)

    def _raft(self) -> Iterator[Metric]:
        """Yield the status of the replica."""
        status = self._replica.status()
        yield _gauge("raft_term", "Current Raft term", status.term)
        role = GaugeMetricFamily(
            "raftreg_raft_role", "1 for the role that this server has", labels=("role",)
        )
        for known in Role:
            role.add_metric((known.value,), float(status.role is known))
        yield role
        yield _gauge("raft_commit_index", "Newest committed log index", status.commit_index)
        yield _gauge("raft_applied_index", "Newest applied log index", status.applied_index)
        yield _gauge("raft_last_log_index", "Newest log index", status.last_log_index)
        yield _gauge("raft_first_log_index", "Oldest log index kept", status.first_log_index)
        yield _gauge(
            "raft_snapshot_index", "Log index of the last snapshot", status.last_snapshot_index
        )
        yield _gauge("raft_servers", "Members of the cluster", len(status.servers))
        yield _gauge("raft_leader_known", "1 while a leader is known", status.leader_id is not None)
        if status.role is Role.LEADER:
            yield from self._followers(status)

    def _followers(self, status: ReplicaStatus) -> Iterator[Metric]:
        """Yield the metrics that only the leader has."""
        health = health_json(status, settings_of(self._machine.state))
        text = "1 while autopilot considers all servers healthy"
        yield _gauge("autopilot_healthy", text, health["Healthy"])
        text = "Servers that may fail without loss of the majority"
        yield _gauge("autopilot_failure_tolerance", text, health["FailureTolerance"])
        contact = GaugeMetricFamily(
            "raftreg_raft_contact_age_seconds",
            "Time since the leader last heard from a server",
            labels=("server",),
        )
        for server in status.servers:
            peer = status.peers.get(server.id)
            if peer is not None and peer.contact_age_s is not None:
                contact.add_metric((server.name,), peer.contact_age_s)
        yield contact

    def _registry(self) -> Iterator[Metric]:
        """Yield the sizes of the state, and the leases."""
        state = self._machine.state
        yield _gauge("registry_index", "Index of the registry", state.index)
        rows = GaugeMetricFamily("raftreg_registry_rows", "Rows by table", labels=("table",))
        for table, number in (
            ("kv", len(state.kv.rows)),
            ("nodes", len(state.catalog.nodes)),
            ("services", len(state.catalog.all_services())),
            ("sessions", len(state.sessions)),
            ("queries", len(state.queries.rows)),
            ("coordinates", len(state.coordinates.rows)),
            ("config", len(state.config)),
        ):
            rows.add_metric((table,), number)
        yield rows
        names = sum(1 for _ in state.catalog.service_names())
        yield _gauge("service_names", "Service names with at least one instance", names)
        yield from self._members()
        if state.connect.active is not None:
            left_s = state.connect.active.not_after - self._clock.wall()
            yield _gauge(
                "connect_root_left_seconds",
                "Time until the mesh's root certificate expires",
                left_s,
            )
        checks = GaugeMetricFamily("raftreg_checks", "Checks by status", labels=("status",))
        for status in Status:
            checks.add_metric((status.value,), state.catalog.count_by_state(status))
        yield checks
        yield _gauge("watches", "Blocking queries in progress", self._hub.count)
        leases = GaugeMetricFamily(
            "raftreg_leases", "Leases that this server holds as the leader", labels=("kind",)
        )
        leases.add_metric(("node",), self._leases.node_count)
        leases.add_metric(("session",), self._leases.session_count)
        yield leases
        expired = CounterMetricFamily(
            "raftreg_leases_expired",
            "Leases that expired while this server was the leader",
            labels=("kind",),
        )
        expired.add_metric(("node",), self._leases.expired_nodes)
        expired.add_metric(("session",), self._leases.expired_sessions)
        expired.add_metric(("key",), self._expiry.expired_keys)
        yield expired

    def _silence(self) -> Iterator[Metric]:
        """Yield the silent hosts, the hold on their expiry, and the overload of this server."""
        watch = self._leases.silence
        yield _gauge("hosts_silent", "Hosts without a renewal in half a lease", watch.census.silent)
        yield _gauge("expiry_delay_seconds", "Delay of expiries by a hold", watch.hold.delay_s)
        yield CounterMetricFamily(
            "raftreg_expiry_holds", "Holds that began at this server", value=watch.holds_total
        )
        is_overloaded = bool(self._leases.overload.reason)
        yield _gauge("overloaded", "1 while this server has a sign of overload", int(is_overloaded))

    def _members(self) -> Iterator[Metric]:
        """Yield the number of nodes with an agent, by role."""
        catalog = self._machine.state.catalog
        leased = {node for node in catalog.nodes if catalog.check(node, SERF_HEALTH) is not None}
        servers = {row.node for row in catalog.instances(SERVER_SERVICE)} & leased
        members = GaugeMetricFamily(
            "raftreg_members", "Hosts with an agent, by role", labels=("role",)
        )
        members.add_metric(("server",), len(servers))
        members.add_metric(("client",), len(leased) - len(servers))
        yield members

    def _comparisons(self) -> Iterator[Metric]:
        """Yield the age of the copies of each bridge and registrar, whether or not it runs."""
        for kind, (prefix, label, text) in _COMPARISONS.items():
            age = GaugeMetricFamily(f"raftreg_{kind}_age_seconds", text, labels=(label,))
            rows = self._machine.state.kv.under(prefix)
            for name, age_s in ages_s(rows, prefix, self._clock.wall()).items():
                age.add_metric((name,), age_s)
            yield age


class LimitCollector(Collector):
    """Collects the use of the tables' limits.

    Attributes:
        shares: Result of the leader's last search for problems.
    """

    def __init__(self, replica: ReplicaAPI) -> None:
        self.shares: dict[str, float] = {}
        self._replica = replica

    def collect(self) -> Iterator[Metric]:
        """Yield the used share of each limit."""
        about = "Used share of a table's limit, for its fullest host or service; only on the leader"
        gauge = GaugeMetricFamily("raftreg_table_used_ratio", about, labels=("table",))
        if self._replica.status().role is Role.LEADER:
            for code, share in self.shares.items():
                gauge.add_metric((code.removesuffix("_limit"),), share)
        yield gauge


class QuotaCollector(Collector):
    """Collects size and quota of the store."""

    def __init__(self, quota: Quota) -> None:
        self._quota = quota

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        usage = self._quota.usage()
        yield _gauge("store_bytes", "Size of the store, as its quota counts it", usage.size_bytes)
        yield _gauge("store_quota_bytes", "Size up to which the store may grow", usage.quota_bytes)


class HistoryCollector(Collector):
    """Collects how far the history of changes reaches, unless it is off."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        if not self._recorder.is_on:
            return
        found = self._recorder.coverage()
        begin_s, gaps = found.begin_ms / 1000 or math.nan, {gap for _, gap in found.gaps}
        yield _gauge("history_begin_timestamp_seconds", "Start of this server's history", begin_s)
        yield _gauge("history_gaps", "Stretches since then without records", len(gaps))
        yield _gauge("history_size_bytes", "Size of the history's files", found.size_bytes)
        yield _gauge("history_failing", "1 while the history has a failure", bool(found.failure))


class BackupCollector(Collector):
    """Collects age and failure of the scheduled backups, unless they are off."""

    def __init__(self, backups: Backups) -> None:
        self._backups = backups

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        report = self._backups.report()
        if report is None:
            return
        age_s = math.nan if report.age_s is None else report.age_s
        yield _gauge("backup_age_seconds", "Age of this server's newest backup", age_s)
        yield _gauge("backup_failing", "1 while backups fail or are overdue", bool(report.problem))


def counters_of(replica: object) -> NodeMetrics | None:
    """Return the counters of a replica; None if it has none, or has not started yet."""
    for owner in (replica, getattr(replica, "node", None)):
        found = getattr(owner, "metrics", None)
        if isinstance(found, NodeMetrics):
            return found
    return None


def _engine(counters: NodeMetrics) -> Iterator[Metric]:
    """Yield the counters of the Raft engine."""
    for name, text, value in (
        ("raft_entries_applied", "Log entries applied", counters.entries_applied_total),
        ("raft_proposals_applied", "Proposals applied", counters.proposals_applied_total),
        ("raft_batches", "Log entries made of proposals", counters.batches_total),
        ("raft_bad_entries", "Log entries skipped as unreadable", counters.bad_entries_total),
        ("raft_read_rounds", "Rounds that confirmed leadership", counters.read_rounds_total),
        (
            "raft_snapshots_installed",
            "Snapshots received from the leader",
            counters.snapshots_installed_total,
        ),
        (
            "raft_protocol_violations",
            "Messages that broke the protocol",
            counters.protocol_violations_total,
        ),
    ):
        yield CounterMetricFamily(f"raftreg_{name}", text, value=value)
    yield _histogram("raft_fsync_seconds", "Time of a log sync (fsync)", counters.fsync_s)
    yield _histogram(
        "raft_proposal_seconds", "Time from a proposal to its result", counters.proposal_s
    )
    yield _histogram("raft_batch_size", "Proposals in one log entry", counters.batch_sizes)
    yield _histogram("raft_read_index_seconds", "Time to get a read index", counters.read_index_s)


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"raftreg_{name}", text, value=float(value))


def _histogram(name: str, text: str, values: Distribution) -> Metric:
    """Convert the counts of single buckets to Prometheus' cumulative ones."""
    total, buckets = 0, []
    for bound, count in zip((*values.bounds, float("inf")), values.counts, strict=True):
        total += count
        buckets.append(("+Inf" if bound == float("inf") else repr(bound), float(total)))
    return HistogramMetricFamily(f"raftreg_{name}", text, buckets=buckets, sum_value=values.total)


class RaftCertificateCollector(Collector):
    """Collects the time until the certificate of the Raft port, or a CA above it, expires."""

    def __init__(self, ends: Callable[[], list[End]], clock: Clock) -> None:
        self._ends = ends
        self._clock = clock

    def collect(self) -> Iterator[Metric]:
        """Return the metric; none without TLS."""
        if ends := self._ends():
            yield GaugeMetricFamily(
                "raftreg_raft_certificate_left_seconds",
                "Time until the certificate of the Raft port, or its CA, expires",
                min(each.ends_s for each in ends) - self._clock.wall(),
            )
