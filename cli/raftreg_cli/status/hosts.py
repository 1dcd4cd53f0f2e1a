"""The hosts in the output of `raftreg status`, with those that the catalog lacks. Pure."""

from typing import Any

import msgspec

from raftreg_cli.status.observation import Observation


def summary(seen: Observation) -> str:
    """Count the hosts that are alive, missing and drained."""
    missing, drained = seen.away.missing, seen.away.drained
    held = sum(server.hold.silent for server in seen.servers if server.hold is not None)
    alive = max(seen.hosts - len(seen.silent_hosts) - held, 0)
    total = seen.hosts + missing + sum(host.state == "stopped" for host in drained)
    more = ((missing, "missing"), (len(drained), "in maintenance"))
    return f"{alive} of {total} alive" + "".join(f", {n} {word}" for n, word in more if n)


def paused(seen: Observation) -> list[str]:
    """Name the hosts and instances in maintenance; drained hosts with their state and reason."""
    texts = {f"host {it.node}": f" ({it.state}): {it.reason}" for it in seen.away.drained}
    names = dict.fromkeys((*texts, *seen.maintenance))
    return [name + texts.get(name, "").removesuffix(": ") for name in names]


def shape(seen: Observation) -> dict[str, Any]:
    """Return the hosts for JSON output. `total` counts those of the catalog."""
    drained = [msgspec.structs.asdict(host) for host in seen.away.drained]
    away = {"missing": seen.away.missing, "drained": drained}
    return {"total": seen.hosts, "silent": seen.silent_hosts, **away}
