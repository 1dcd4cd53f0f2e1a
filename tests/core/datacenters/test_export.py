"""A copy that follows an `Export` has exactly the rows that its rights may read."""

from random import Random

import pytest

from raftreg.core import levels
from raftreg.core.access.rules import parse_rules
from raftreg.core.apply import apply
from raftreg.core.commands import CatalogVerb, Deregister, Register, ServiceOp, Txn
from raftreg.core.datacenters.catalog import RemoteCatalog
from raftreg.core.datacenters.export import Export
from raftreg.core.datacenters.rights import granted_lookups
from raftreg.core.state import State
from raftreg.model import Check, Node, ServiceInstance

RULES = 'service "vault" { policy = "deny" }\nnode "safe" { policy = "deny" }'
RIGHTS = granted_lookups((frozenset(parse_rules(RULES)),))


def command(rng):
    node, service_id, check_id = rng.choice(("n1", "safe")), rng.choice("ab"), rng.choice("cd")

    def instance():
        name = rng.choice(("api", "vault", "Vault"))
        row = {"node": node, "id": service_id, "port": rng.randint(1, 2)}
        if rng.random() < 0.3:
            proxy = {"DestinationServiceName": name}
            return ServiceInstance(name="sidecar", kind="connect-proxy", proxy=proxy, **row)
        return ServiceInstance(name=name, **row)

    check = Check(node=node, check_id=check_id, service_id=rng.choice((service_id, "")))
    return rng.choice(
        (
            Register(node=Node(name=node, address="x"), service=instance()),
            Register(node=Node(name=node, address="x"), checks=(check,)),
            Txn(
                operations=tuple(ServiceOp(verb=CatalogVerb.SET, service=instance()) for _ in "12")
            ),
            Deregister(node=node, service_id=service_id),
            Deregister(node=node, check_id=rng.choice((check_id, check_id, ""))),
        )
    )


def keys_of(rows):
    return {(each.kind, each.node, each.id) for each in rows}


def readable(catalog):
    hidden = {row.id for row in catalog.services_of("n1") if "vault" in repr(row).lower()}
    return keys_of(
        each
        for each in catalog.rows()
        if each.node == "n1"
        and (each.id if each.kind == "service" else getattr(each.row, "service_id", ""))
        not in hidden
    )


@pytest.mark.parametrize("seed", range(10))
def test_a_copy_has_the_readable_rows_and_learns_of_no_other(seed):
    rng, state = Random(seed), State()
    state.level = levels.NEWEST
    export, copy = Export(RIGHTS, state.catalog), RemoteCatalog()
    for _ in range(200):
        deltas = export.changes(apply(state, command(rng), 0).deltas)
        if deltas is None:
            export, copy = Export(RIGHTS, state.catalog), RemoteCatalog()
            deltas = export.content(state.catalog.rows())
        for delta in deltas:
            assert "vault" not in repr(delta).lower()
            assert delta.row or keys_of([delta]) <= keys_of(copy.rows())
            copy._check_place(delta)
            copy.apply_delta(delta)
        assert keys_of(copy.rows()) == readable(state.catalog)
