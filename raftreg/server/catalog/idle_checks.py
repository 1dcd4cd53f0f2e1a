"""The problem of a check that nobody runs, on a host without an agent. Pure."""

from typing import Final

from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.outside_services import listed_services
from raftreg.mesh.reach.texts import outside_remedy
from raftreg.mesh.remedies import command
from raftreg.model import EXTERNAL_META, OUTSIDE_NODE_PREFIX, SERF_HEALTH, Check, Node
from raftreg.problems import SETTLE_S, Found, Problem
from raftreg.schema.catalog.checks import CheckKind
from raftreg.schema.catalog.external_checks import external_definition, is_external

#: Service of Consul's external service monitor, which runs such checks in place of the servers.
MONITOR: Final = "consul-esm"
#: Suspect definitions that one pass parses.
PARSED_MAX: Final = 100
_ENABLE: Final = (
    "On each server in turn, add the line `external_checks.enabled = true` at the top of its "
    "settings (server.toml), and restart it: `sudo systemctl restart raftreg-server`."
)


def idle_checks(catalog: Catalog, entries: ConfigTable, *, enabled: bool) -> Found:
    """Yield a problem for each service or host with such a check.

    Whoever runs a check writes its first output. So a check without any also shows that the setting
    is missing on another server.

    Args:
        catalog: A frozen catalog.
        entries: The entries. Servers run the checks of outside services without the setting.
        enabled: `external_checks.enabled` of the leader.
    """
    is_off = not enabled and not catalog.instances(MONITOR)
    found, parsed, listed = set(), 0, listed_services(entries)
    for node in catalog.nodes.values():
        yield None
        if catalog.check(node.name, SERF_HEALTH) is not None:
            continue
        is_certain = is_off and is_external(node)
        for row in catalog.checks_of(node.name):
            subject = row.service_name or (node.name,)
            if not row.definition or (row.output and not is_certain) or subject in found:
                continue
            is_listed = (
                node.name == OUTSIDE_NODE_PREFIX + row.service_id and row.service_id in listed
            )
            if is_listed and row.output:
                continue
            if problem := _problem(node, row, is_off=is_off and not is_listed, is_listed=is_listed):
                found.add(subject)
            yield problem
            if (parsed := parsed + 1) >= PARSED_MAX:
                return


def _problem(node: Node, row: Check, *, is_off: bool, is_listed: bool) -> Problem | None:
    definition = external_definition(row, node.address)
    is_certain = is_off and is_external(node)
    if definition is None or (definition.kind is CheckKind.TTL and not is_certain):
        return None
    service = row.service_name
    is_outside = is_listed or node.name == OUTSIDE_NODE_PREFIX + service
    if is_outside and not is_listed:
        why, remedy = "the entry external does not list it", outside_remedy(service)
    elif is_certain:
        why, remedy = "external_checks.enabled is off", _ENABLE
    elif is_listed and is_external(node):
        why = "a server has reached external_checks.checks_max"
        remedy = "Raise that limit in the settings of the servers."
    elif is_external(node):
        why = "no server has taken it up"
        remedy = f"Check external_checks.checks_max. {_ENABLE}"
    else:
        why = "its host has no agent, and is not marked as external"
        remedy = f'Register the host with "NodeMeta": {{"{EXTERNAL_META}": "true"}}.'
        remedy += f" {_ENABLE}" if is_off else ""
    if service and not is_outside:
        remedy += (
            f" Or replace it by an outside service: `{command('external add', service, 'URL')}`."
        )
    return Problem(
        "check_not_run",
        f"Nobody runs the check {row.check_id} of {service + ' on ' if service else ''}{node.name}"
        f", so it stays {row.status.value}: {why}.",
        remedy,
        subject=f"service {service}" if service else f"host {node.name}",
        reads=(("node", node.name), *([("service", service)] if service else ())),
        after_s=0.0 if is_certain else SETTLE_S + (0.0 if is_off else definition.interval_s),
    )
