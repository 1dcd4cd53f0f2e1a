"""Makes the instances that get no calls in their own datacenter the last choice of a chain. Pure.

A remote target is divided by `CallTerms.serving`. Its other instances form a standby target at the
end of the failover. So proxies of all kinds and versions need no rule of their own for them.
"""

from collections.abc import Mapping

from raftreg.core.config.chain import TargetRef
from raftreg.core.config.chain_graph import Chain, ChainFailover, ChainNode, ChainTarget
from raftreg.errors import InvalidRequest
from raftreg.mesh.route import STANDBY
from raftreg.schema.filter import compile_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY


def with_standby(chain: Chain, serving: Mapping[str, str]) -> Chain:
    """Return a chain with standby targets.

    Args:
        chain: The chain, which is not changed.
        serving: Filters of other datacenters by target id. An invalid one is ignored.
    """
    targets, standby = dict(chain["Targets"]), {}
    for id_, text in serving.items():
        try:
            compile_filter(text, HEALTH_ENTRY)  # by itself, so that it can't close a parenthesis
            first, last = _narrowed(targets[id_], text), _narrowed(targets[id_], f"not ({text})")
        except InvalidRequest:
            continue
        # No defined subset has an underscore in its name.
        subset = last["ServiceSubset"] = f"{last.get('ServiceSubset', 'all')}{STANDBY}"
        standby[id_] = last["ID"] = TargetRef(last["Service"], subset, last["Datacenter"]).id
        targets |= {id_: first, last["ID"]: last}
    nodes = {key: _continued(node, standby) for key, node in chain["Nodes"].items()}
    return {**chain, "Nodes": nodes, "Targets": targets}


def _narrowed(target: ChainTarget, text: str) -> ChainTarget:
    """Return a target with a further filter. Raises `InvalidRequest` if that exceeds a limit."""
    if own := target["Subset"].get("Filter"):
        text = f"({own}) and ({text})"
    compile_filter(text, HEALTH_ENTRY)
    return {**target, "Subset": {**target["Subset"], "Filter": text}}


def _continued(node: ChainNode, standby: Mapping[str, str]) -> ChainNode:
    """Return a node whose failover ends with the standby targets of its targets."""
    if (resolver := node.get("Resolver")) is None:
        return node
    failover = resolver.get("Failover") or ChainFailover(Targets=[])
    others = failover["Targets"]
    last = [standby[id_] for id_ in (resolver["Target"], *others) if id_ in standby]
    if not last:
        return node
    return {**node, "Resolver": {**resolver, "Failover": {**failover, "Targets": [*others, *last]}}}
