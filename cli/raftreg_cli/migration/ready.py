"""Decides whether Consul's agent on a host can be stopped."""

from collections.abc import Mapping

from raftreg_cli.migration.hosts import Host, Hosts, Instance, copies, rank
from raftreg_cli.migration.plan import Side


def obstacle(hosts: Mapping[Side, Hosts], name: str, bridge: str) -> str:
    """Return why a service would be missing if Consul's agent left now; "" if none would.

    Args:
        hosts: All hosts of both registries.
        name: Name of the host.
        bridge: Name of the bridge.
    """
    own, consul = hosts[Side.RAFTREG].get(name), hosts[Side.CONSUL].get(name)
    if own is None or own.bridge:
        return "raftreg's agent has not registered it"
    if own.is_server:
        return "a server of raftreg has this name: restart it with another --node"
    if consul is not None:
        for key, instance in consul.instances.items():
            if key not in own.instances:
                return f'service "{key[0]}" is registered in Consul only'
            if worse := _worse(own, own.instances[key], consul, instance):
                return worse
    copied = {
        key: _statuses(instance)
        for copy in copies(hosts[Side.CONSUL], bridge)
        if copy.source == name
        for key, instance in copy.instances.items()
    }
    if copied != {key: _statuses(instance) for key, instance in own.instances.items()}:
        return "Consul has no copy of its services; does `raftreg bridge run` run?"
    return ""


def _statuses(instance: Instance) -> dict[str, str]:
    return {check_id: row["Status"] for check_id, row in instance.checks.items()}


def _worse(own: Host, here: Instance, consul: Host, there: Instance) -> str:
    """Return which check makes an instance less healthy in raftreg than in Consul; "" if none."""
    known = {**consul.checks, **there.checks}
    worst = consul.health(there.key)
    for check_id, row in {**own.checks, **here.checks}.items():
        if rank(row) > worst:
            before = known[check_id]["Status"] if check_id in known else "unknown"
            return f'check "{check_id}" is {row["Status"]} in raftreg and {before} in Consul'
    return ""
