"""The page of a server's metrics, and the metrics of the registry as a whole."""

from collections.abc import Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftreg.http.access.url_tokens import UrlTokens
from raftreg.http.metrics.metrics_page import MetricsPage
from raftreg.http.reads.watch import WatchHub
from raftreg.model import BRIDGE_TIMES, KUBERNETES_TIMES, SERF_HEALTH, SERVER_SERVICE, Status
from raftreg.problems.comparisons import ages_s
from raftreg.runtime.clock import Clock, SystemClock
from raftreg.server.context import Context
from raftreg.server.gauges import gauge
from raftreg.server.machine import RegistryMachine
from raftreg.server.parts import Parts

#: For each kind of program that compares: the prefix of its times, its label, and the help text.
_COMPARISONS: Final = {
    "bridge": (
        BRIDGE_TIMES,
        "bridge",
        "Time since a bridge last had all hosts of Consul and raftreg on both sides",
    ),
    "kubernetes": (KUBERNETES_TIMES, "node", "Time since a registrar last compared its cluster"),
}


def setup(context: Context, parts: Parts) -> None:
    """Serve the metrics of all subjects, which are read from plain counters at each scrape."""
    hub = context.reads.hub
    parts.routes(MetricsPage(parts.registry, context.clock, hub))
    parts.metrics(
        context.meter, RegistryCollector(context.machine, hub, context.authorizer.url_tokens)
    )


class RegistryCollector(Collector):
    """Collects the sizes of the state, and the ages of its copies.

    Args:
        machine: Gives the size of the state.
        hub: Gives the number of blocking queries.
        url_tokens: Gives the number of requests with a token in the URL.
        clock: Source of the time until the root certificate ends.
    """

    def __init__(
        self,
        machine: RegistryMachine,
        hub: WatchHub,
        url_tokens: UrlTokens,
        clock: Clock = SystemClock(),  # noqa: B008 (has no state)
    ) -> None:
        self._machine = machine
        self._hub = hub
        self._url_tokens = url_tokens
        self._clock = clock

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics."""
        yield from self._registry()
        yield from self._comparisons()
        in_urls = CounterMetricFamily(
            "raftreg_url_tokens", "Requests with a token in the URL", labels=("client",)
        )
        for client, number in self._url_tokens.counts.items():
            in_urls.add_metric((client,), number)
        yield in_urls

    def _registry(self) -> Iterator[Metric]:
        """Yield the sizes of the state."""
        state = self._machine.state
        yield gauge("registry_index", "Index of the registry", state.index)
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
        yield gauge("service_names", "Service names with at least one instance", names)
        yield from self._members()
        if state.connect.active is not None:
            left_s = state.connect.active.not_after - self._clock.wall()
            yield gauge(
                "connect_root_left_seconds",
                "Time until the mesh's root certificate expires",
                left_s,
            )
        checks = GaugeMetricFamily("raftreg_checks", "Checks by status", labels=("status",))
        for status in Status:
            checks.add_metric((status.value,), state.catalog.count_by_state(status))
        yield checks
        yield gauge("watches", "Blocking queries in progress", self._hub.count)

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
