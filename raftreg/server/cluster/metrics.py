"""Metrics of Raft at this server."""

from collections.abc import Callable, Iterator

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from raftreg.config.certificate_ends import End
from raftreg.raft.api import ReplicaAPI, ReplicaStatus, Role
from raftreg.raft.metrics import Distribution, NodeMetrics
from raftreg.runtime.clock import Clock
from raftreg.server.cluster.autopilot import health_json, settings_of
from raftreg.server.gauges import gauge
from raftreg.server.machine import RegistryMachine


class RaftCollector(Collector):
    """Collects the status of a replica, and its counters if it has any."""

    def __init__(self, replica: ReplicaAPI, machine: RegistryMachine) -> None:
        self._replica = replica
        self._machine = machine

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        yield from self._raft()
        counters = counters_of(self._replica)
        if counters is not None:
            yield from _engine(counters)

    def _raft(self) -> Iterator[Metric]:
        """Yield the status of the replica."""
        status = self._replica.status()
        yield gauge("raft_term", "Current Raft term", status.term)
        role = GaugeMetricFamily(
            "raftreg_raft_role", "1 for the role that this server has", labels=("role",)
        )
        for known in Role:
            role.add_metric((known.value,), float(status.role is known))
        yield role
        yield gauge("raft_commit_index", "Newest committed log index", status.commit_index)
        yield gauge("raft_applied_index", "Newest applied log index", status.applied_index)
        yield gauge("raft_last_log_index", "Newest log index", status.last_log_index)
        yield gauge("raft_first_log_index", "Oldest log index kept", status.first_log_index)
        yield gauge(
            "raft_snapshot_index", "Log index of the last snapshot", status.last_snapshot_index
        )
        yield gauge("raft_servers", "Members of the cluster", len(status.servers))
        yield gauge("raft_leader_known", "1 while a leader is known", status.leader_id is not None)
        if status.role is Role.LEADER:
            yield from self._followers(status)

    def _followers(self, status: ReplicaStatus) -> Iterator[Metric]:
        """Yield the metrics that only the leader has."""
        health = health_json(status, settings_of(self._machine.state))
        text = "1 while autopilot considers all servers healthy"
        yield gauge("autopilot_healthy", text, health["Healthy"])
        text = "Servers that may fail without loss of the majority"
        yield gauge("autopilot_failure_tolerance", text, health["FailureTolerance"])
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


def _histogram(name: str, text: str, values: Distribution) -> Metric:
    """Convert the counts of single buckets to Prometheus' cumulative ones."""
    total, buckets = 0, []
    for bound, count in zip((*values.bounds, float("inf")), values.counts, strict=True):
        total += count
        buckets.append(("+Inf" if bound == float("inf") else repr(bound), float(total)))
    return HistogramMetricFamily(f"raftreg_{name}", text, buckets=buckets, sum_value=values.total)
