"""Types of a compiled discovery chain, and the graph operations of its compilation."""

from collections.abc import Callable, Iterable, Sequence
from typing import NotRequired, TypedDict

from raftreg.core.config.entries.common import HeaderModifiers, MeshGateway, Pairs, TransparentProxy
from raftreg.core.config.entries.routing import FailoverPolicy, LoadBalancer, Route, Split, Subset

SPLITS_MAX = 4096


class ChainError(Exception):
    """The entries do not form a valid chain.

    Args:
        text: The reason.
        services: Services whose entries cause the error, if known.
        subset: The missing subset of that service.
        field: The forbidden field in that service's resolver.
    """

    def __init__(self, text: str, *services: str, subset: str = "", field: str = "") -> None:
        super().__init__(text)
        self.services = services
        self.subset = subset
        self.field = field


class ChainFailover(TypedDict):
    """Targets to try in order if a target has no healthy instance."""

    Targets: list[str]
    Policy: NotRequired[FailoverPolicy]


class ChainResolver(TypedDict):
    """The end of a chain: a target and its connection settings."""

    Default: NotRequired[bool]
    ConnectTimeout: str
    RequestTimeout: NotRequired[str]
    Target: str
    Failover: NotRequired[ChainFailover]


class ChainRoute(TypedDict):
    """A route and its next node."""

    Definition: Route
    NextNode: str


class ChainSplit(TypedDict):
    """A split: its share in percent, and its next node."""

    Definition: Split
    Weight: float
    NextNode: str


class ChainNode(TypedDict):
    """A node of the graph. `Type` says which of `Routes`, `Splits` and `Resolver` is set."""

    Type: str
    Name: str
    Routes: NotRequired[list[ChainRoute]]
    Splits: NotRequired[list[ChainSplit]]
    Resolver: NotRequired[ChainResolver]
    LoadBalancer: NotRequired[LoadBalancer]


class ChainTarget(TypedDict):
    """The instances that a resolver selects."""

    ID: str
    Service: str
    ServiceSubset: NotRequired[str]
    Namespace: str
    Partition: str
    Datacenter: str
    MeshGateway: MeshGateway
    Subset: Subset
    TransparentProxy: TransparentProxy
    ConnectTimeout: NotRequired[str]
    External: NotRequired[bool]
    SNI: str
    Name: str


class Chain(TypedDict):
    """A compiled discovery chain."""

    ServiceName: str
    Namespace: str
    Partition: str
    Datacenter: str
    CustomizationHash: NotRequired[str]
    Default: NotRequired[bool]
    Protocol: str
    ServiceMeta: NotRequired[Pairs]
    StartNode: str
    Nodes: dict[str, ChainNode]
    Targets: dict[str, ChainTarget]


def _successors(node: ChainNode) -> list[str]:
    """Return the keys of the nodes that follow a node, without duplicates."""
    steps: Sequence[ChainRoute | ChainSplit] = node.get("Routes") or node.get("Splits") or ()
    return list(dict.fromkeys(step["NextNode"] for step in steps))


def refuse_cycles(nodes: dict[str, ChainNode], start: str) -> None:
    """Raise an error if the graph has a cycle.

    This is a depth-first search with an explicit stack. Finished nodes are not visited again.

    Raises:
        ChainError: The text shows the cycle.
    """
    done: set[str] = set()
    path = [start]
    branches = [iter(_successors(nodes[start]))]
    while path:
        following = next(branches[-1], None)
        if following is None:
            branches.pop()
            done.add(path.pop())
        elif following in path:
            text = " -> ".join([*path, following])
            circle = (nodes[key]["Name"] for key in path[path.index(following) :])
            services = (name.removesuffix(".default.default") for name in circle)
            raise ChainError(f"detected circular reference: [{text}]", *services)
        elif following not in done:
            path.append(following)
            branches.append(iter(_successors(nodes[following])))


def flatten(nodes: dict[str, ChainNode], spend: Callable[[int], None]) -> None:
    """Replace splits that lead to splitters by the splits of those. There must be no cycles.

    Args:
        nodes: The graph.
        spend: Called with the number of splits before they are merged.

    Raises:
        ChainError: There are too many splits.
    """
    flat: set[str] = set()
    for key, node in nodes.items():
        if node["Type"] == "splitter":
            _splits_of(key, nodes, flat, spend)


def _splits_of(
    key: str, nodes: dict[str, ChainNode], flat: set[str], spend: Callable[[int], None]
) -> list[ChainSplit]:
    """Return the flattened splits of a splitter, and add its key to `flat`."""
    node = nodes[key]
    if key in flat:
        return node["Splits"]
    splits: list[ChainSplit] = []
    for split in node["Splits"]:
        if nodes[split["NextNode"]]["Type"] != "splitter":
            splits.append(split)
        else:
            inner = _splits_of(split["NextNode"], nodes, flat, spend)
            spend(len(inner))
            splits += [_merged(split, each) for each in inner]
        if len(splits) > SPLITS_MAX:
            raise ChainError(f"the splitters of {key} expand to more than {SPLITS_MAX} splits")
    flat.add(key)
    node["Splits"] = splits
    return splits


def _merged(outer: ChainSplit, inner: ChainSplit) -> ChainSplit:
    """Combine an outer and an inner split, with the header changes of both.

    The weight is rounded to 0.01 percent.
    """
    definition = inner["Definition"].copy()
    given = outer["Definition"]
    request = _headers(given.get("RequestHeaders"), definition.get("RequestHeaders"))
    response = _headers(definition.get("ResponseHeaders"), given.get("ResponseHeaders"))
    if request:
        definition["RequestHeaders"] = request
    if response:
        definition["ResponseHeaders"] = response
    weight = round(outer["Weight"] * inner["Weight"]) / 100
    return ChainSplit(Definition=definition, Weight=weight, NextNode=inner["NextNode"])


def _headers(
    first: HeaderModifiers | None, second: HeaderModifiers | None
) -> HeaderModifiers | None:
    """Combine two sets of header changes; the second is applied after the first.

    None stands for no changes, also as the result.
    """
    if not first or not second:
        return first or second
    merged = HeaderModifiers()
    if added := first.get("Add", {}) | second.get("Add", {}):
        merged["Add"] = added
    if put := first.get("Set", {}) | second.get("Set", {}):
        merged["Set"] = put
    if removed := _union(first.get("Remove", ()), second.get("Remove", ())):
        merged["Remove"] = removed
    return merged


def _union[T](*lists: Iterable[T]) -> list[T]:
    """Return the items of all lists, without duplicates."""
    return list(dict.fromkeys(item for items in lists for item in items))


def reachable(nodes: dict[str, ChainNode], start: str) -> dict[str, ChainNode]:
    """Return the nodes that can be reached, in the order in which they were built."""
    used, todo = {start}, [start]
    while todo:
        for key in _successors(nodes[todo.pop()]):
            if key not in used:
                used.add(key)
                todo.append(key)
    return {key: node for key, node in nodes.items() if key in used}


def targets_of(nodes: Iterable[ChainNode]) -> set[str]:
    """Return the ids of the targets of all resolvers, including failover targets."""
    used: set[str] = set()
    for node in nodes:
        resolver = node.get("Resolver")
        if resolver is not None:
            used.add(resolver["Target"])
            used.update(resolver.get("Failover", {}).get("Targets", ()))
    return used
