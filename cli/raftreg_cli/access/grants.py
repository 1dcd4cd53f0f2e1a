"""Options of tokens and roles: their policies and identities."""

import functools
from collections.abc import Callable
from typing import Any

import click

from raftreg_cli.access.rows import (
    GRANTS,
    Row,
    links,
    node_identities,
    service_identities,
    templated_policies,
)
from raftreg_cli.call import Call


def with_grants[F: Callable[..., Any]](command: F) -> F:
    """Add the options; the command gets `grants`, a dict of the fields that were given."""

    @click.option(
        "--policy",
        "--policy-name",
        "--policy-id",
        "policies",
        multiple=True,
        metavar="POLICY",
        help="Name or id of a policy. Repeatable.",
    )
    @click.option(
        "--service-identity",
        multiple=True,
        metavar="NAME[:DC,…]",
        help="Grant the permissions of this service and its sidecar. Repeatable.",
    )
    @click.option(
        "--node-identity",
        multiple=True,
        metavar="NAME[:DC]",
        help="Grant the permissions of this node's agent. Repeatable.",
    )
    @click.option(
        "--templated-policy",
        multiple=True,
        metavar="TEMPLATE[:NAME]",
        help="Policy from a template, such as dns or service:web. Repeatable.",
    )
    @functools.wraps(command)
    def run(
        *args: Any,
        policies: tuple[str, ...],
        service_identity: tuple[str, ...],
        node_identity: tuple[str, ...],
        templated_policy: tuple[str, ...],
        **options: Any,
    ) -> Any:
        grants = {
            "Policies": links(policies),
            "ServiceIdentities": service_identities(service_identity),
            "NodeIdentities": node_identities(node_identity, ""),
            "TemplatedPolicies": templated_policies(templated_policy),
        }
        given = {name: value for name, value in grants.items() if value}
        return command(*args, grants=given, **options)

    return run  # type: ignore[return-value]  # the same function with more options


async def completed(call: Call, grants: Row) -> Row:
    """Fill in the datacenter of the registry for node identities without one."""
    nodes = grants.get("NodeIdentities", ())
    if any(not node["Datacenter"] for node in nodes):
        own = (await call.client.catalog.datacenters())[0]
        for node in nodes:
            node["Datacenter"] = node["Datacenter"] or own
    return grants


def changed(row: Row, grants: Row, *, add: bool, only: bool) -> Row:
    """Return a row with changed links and identities.

    Args:
        row: The present row.
        grants: New lists by field.
        add: Add to the present lists, instead of replacing those that are given.
        only: Also empty the lists that are not given.
    """
    new = dict(row)
    for kind in GRANTS:
        old = row.get(kind) or []
        given = grants.get(kind)
        if given is None:
            new[kind] = [] if only else old
        else:
            new[kind] = [*old, *given] if add else given
    return {name: value for name, value in new.items() if name not in GRANTS or value}


def change_options[F: Callable[..., Any]](command: F) -> F:
    """Add `--add` and `--only`, which decide about present links and identities."""
    command = click.option(
        "--only",
        is_flag=True,
        help="Also remove the policies, roles or identities whose option is not given.",
    )(command)
    return click.option(
        "--add",
        is_flag=True,
        help="Add the given policies and identities instead of replacing them.",
    )(command)
