"""The order in which an Envoy hears of changes."""

from collections.abc import Mapping, Sequence
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from raftreg.runtime.steps import at_once
from raftreg_agent.mesh.xds.resources.build import Kind, Resources
from raftreg_agent.mesh.xds.update_order import (
    CLUSTER_WAIT_S,
    KEEP_S,
    REPEAT_S,
    WHOLE,
    DiscoveryRequest,
    UpdateOrder,
)


def leading(routes: Mapping[str, Sequence[str]], body: int = 0) -> Resources:
    """Return routes, their clusters and the endpoints of these."""
    clusters = {name for specs in routes.values() for name in specs}
    return Resources(
        by_kind={
            Kind.CLUSTER: {name: {"name": name} for name in clusters},
            Kind.ENDPOINTS: {name: {"cluster_name": name, "body": body} for name in clusters},
            Kind.LISTENER: {name: {"name": name} for name in routes},
            Kind.ROUTES: {name: {"name": name, "to": sorted(to)} for name, to in routes.items()},
            Kind.SECRET: {"leaf": {"name": "leaf", "body": body}},
        },
        needs={(Kind.ROUTES, name): frozenset(to) for name, to in routes.items()},
    )


class FakeEnvoy:
    """Sends requests like Envoy, and keeps the resources."""

    def __init__(self, order: UpdateOrder) -> None:
        self.order = order
        self.now_s = 0.0
        self.versions: dict[tuple[Kind, tuple[str, ...]], str] = {}
        self.has: dict[Kind, dict[str, Any]] = {kind: {} for kind in Kind}
        self.refuses: set[Kind] = set()

    def requests(self) -> list[tuple[Kind, tuple[str, ...]]]:
        """Return the requests that Envoy would send now."""
        return [
            (Kind.CLUSTER, ()),
            (Kind.LISTENER, ()),
            *((Kind.ENDPOINTS, (name,)) for name in sorted(self.has[Kind.CLUSTER])),
            *((Kind.ROUTES, (name,)) for name in sorted(self.has[Kind.LISTENER])),
        ]

    def request(self, kind: Kind, names: tuple[str, ...] = ()) -> bool:
        """Send a request; return whether there were new resources."""
        request = DiscoveryRequest(
            kind=kind, names=names, version=self.versions.get((kind, names), "")
        )
        self.order.observe(request, self.now_s)
        answer = self.order.answer(request, self.now_s)
        if answer is None:
            return False
        if kind in self.refuses:
            return True
        self.versions[kind, names] = answer.version
        found = {each.get("name") or each["cluster_name"]: each for each in answer.resources}
        if kind in WHOLE:
            for gone in self.has[kind].keys() - found.keys():
                self._forget(kind, gone)
            self.has[kind] = found
        else:
            self.has[kind] |= found
        return True

    def _forget(self, kind: Kind, name: str) -> None:
        part = Kind.ENDPOINTS if kind is Kind.CLUSTER else Kind.ROUTES
        self.has[part].pop(name, None)
        self.versions.pop((part, (name,)), None)

    def request_all(self) -> list[tuple[Kind, tuple[str, ...]]]:
        """Send all requests once; return those with new resources."""
        return [each for each in self.requests() if self.request(*each)]

    def settle(self) -> None:
        """Send requests until there are no new resources."""
        while self.request_all():
            pass

    def lost(self) -> set[str]:
        """Return the clusters that routes use and that are not ready."""
        ready = self.has[Kind.CLUSTER].keys() & self.has[Kind.ENDPOINTS].keys()
        led = {name for each in self.has[Kind.ROUTES].values() for name in each["to"]}
        return led - ready


NAMES = st.sampled_from(["a", "b", "c", "d"])
ROUTES = st.dictionaries(
    st.sampled_from(["x", "y"]), st.lists(NAMES, min_size=1, max_size=3, unique=True), min_size=1
)
STEPS = st.lists(st.one_of(ROUTES, st.integers(0, 20)), max_size=60)


@given(STEPS)
def test_no_route_leads_where_nothing_is(steps: list[Any]) -> None:
    """Whatever changes, and in whichever order Envoy requests; in the end it has what is wanted."""
    envoy = FakeEnvoy(UpdateOrder())
    wanted: Mapping[str, Sequence[str]] = {"x": ["a"]}
    at_once(envoy.order.update(leading(wanted), 0.0))
    for step in steps:
        envoy.now_s += 0.01
        if isinstance(step, dict):
            wanted = step
            at_once(envoy.order.update(leading(wanted), envoy.now_s))
        else:
            requests = envoy.requests()
            envoy.request(*requests[step % len(requests)])
        assert not envoy.lost()
    envoy.settle()
    assert not envoy.lost()
    envoy.now_s += KEEP_S
    envoy.settle()
    routes = {name: each["to"] for name, each in envoy.has[Kind.ROUTES].items()}
    assert routes == {name: sorted(to) for name, to in wanted.items()}
    assert envoy.has[Kind.CLUSTER].keys() == {name for to in wanted.values() for name in to}
    assert not envoy.order.refused()


def test_routes_wait_for_clusters_but_not_for_ever() -> None:
    """An Envoy that never says that it has a cluster gets the routes late, and not never."""
    envoy = FakeEnvoy(UpdateOrder())
    at_once(envoy.order.update(leading({"x": ["a"]}), 0.0))
    envoy.request(Kind.LISTENER)
    assert not envoy.request(Kind.ROUTES, ("x",))
    assert envoy.order.due_s() == CLUSTER_WAIT_S
    envoy.now_s = CLUSTER_WAIT_S
    assert envoy.request(Kind.ROUTES, ("x",))


def test_what_is_refused_is_told_and_given_again_much_later() -> None:
    """A single miss may be chance; after the second, nothing is sent in a tight loop."""
    envoy = FakeEnvoy(UpdateOrder())
    envoy.refuses = {Kind.CLUSTER}
    at_once(envoy.order.update(leading({"x": ["a"]}), 0.0))
    assert [envoy.request(Kind.CLUSTER) for _ in range(4)] == [True, True, False, False]
    assert envoy.order.refused() == ["cluster"]
    envoy.now_s = REPEAT_S
    envoy.refuses = set()
    assert envoy.order.due_s() <= REPEAT_S
    assert envoy.request(Kind.CLUSTER)
    envoy.settle()
    assert not envoy.order.refused()


def test_another_change_is_tried_at_once() -> None:
    """A refused version does not delay later ones."""
    envoy = FakeEnvoy(UpdateOrder())
    envoy.refuses = {Kind.CLUSTER}
    at_once(envoy.order.update(leading({"x": ["a"]}), 0.0))
    while envoy.request(Kind.CLUSTER):
        pass
    envoy.refuses = set()
    at_once(envoy.order.update(leading({"x": ["b"]}), 0.0))
    envoy.settle()
    assert "b" in envoy.has[Kind.CLUSTER]
    assert not envoy.order.refused()


def test_an_agent_that_is_new_knows_what_envoy_has() -> None:
    """After a restart of the agent nothing is sent again, and nothing is held up."""
    envoy = FakeEnvoy(UpdateOrder())
    at_once(envoy.order.update(leading({"x": ["a"]}), 0.0))
    envoy.settle()
    envoy.order = UpdateOrder()
    at_once(envoy.order.update(leading({"x": ["a"]}), 0.0))
    assert not envoy.request_all()
    at_once(envoy.order.update(leading({"x": ["a", "b"]}), 0.0))
    envoy.settle()
    assert envoy.has[Kind.ROUTES]["x"]["to"] == ["a", "b"]


def test_listeners_stay_open_while_a_new_agent_learns_which_clusters_are_ready() -> None:
    envoy, wanted = FakeEnvoy(UpdateOrder()), leading({"x": ["a"]})
    wanted.needs[Kind.LISTENER, "x"] = frozenset("a")
    at_once(envoy.order.update(wanted, 0.0))
    envoy.settle()
    envoy.order = UpdateOrder()
    assert not envoy.request_all()  # these requests wait for the first configuration
    at_once(envoy.order.update(wanted, 0.0))
    assert not envoy.request(Kind.LISTENER)
    envoy.now_s = CLUSTER_WAIT_S
    at_once(envoy.order.update(leading({"y": ["a"]}), envoy.now_s))
    envoy.settle()
    assert list(envoy.has[Kind.LISTENER]) == ["y"]


def test_endpoints_change_alone() -> None:
    """A new instance is told by the endpoints and by nothing else."""
    envoy = FakeEnvoy(UpdateOrder())
    at_once(envoy.order.update(leading({"x": ["a"]}), 0.0))
    envoy.settle()
    at_once(envoy.order.update(leading({"x": ["a"]}, body=1), 0.0))
    assert envoy.request_all() == [(Kind.ENDPOINTS, ("a",))]


def test_a_changed_cluster_requests_its_endpoints_anew_without_refusing_them() -> None:
    envoy = FakeEnvoy(UpdateOrder())
    for timeout in range(4):
        changed = leading({"x": ["a"]})
        changed.by_kind[Kind.CLUSTER]["a"]["connect_timeout"] = timeout
        at_once(envoy.order.update(changed, 0.0))
        assert envoy.request(Kind.CLUSTER)
        envoy.versions.pop((Kind.ENDPOINTS, ("a",)), None)
        assert envoy.request(Kind.ENDPOINTS, ("a",))
        assert not envoy.order.refused()
