"""Rows of a host that lack a permission are left out, and the registry keeps what it has."""

from msgspec.structs import replace

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.core.commands import NodeSync
from raftreg.model import Check, Node, ServiceInstance
from raftreg.server.access.sync_permissions import permitted

NODE = Node(name="n1", address="10.0.0.1")
DENIED = "Permission denied"


def service(name: str, port: int = 80) -> ServiceInstance:
    """Return an instance whose id is its name."""
    return ServiceInstance(node="n1", id=name, name=name, port=port)


def check(check_id: str, of: str = "") -> Check:
    """Return a check of an instance, or of the host."""
    return Check(node="n1", check_id=check_id, service_id=of, service_name=of)


def catalog(*rows: ServiceInstance | Check) -> Catalog:
    """Return a catalog that has these rows."""
    made, changes = Catalog(), Changes()
    made.put_node(NODE, 1, changes)
    for row in rows:
        if isinstance(row, Check):
            made.put_check(row, 1, changes)
        else:
            made.put_service(row, 1, changes)
    return made


def only(*allowed: str) -> object:
    """Return a function that allows only some services."""
    return lambda key, name: "" if name in allowed else DENIED


def test_a_service_without_permission_is_left_out_with_its_checks() -> None:
    """The others are written."""
    sync = NodeSync(
        node=NODE,
        services=(service("api"), service("web")),
        checks=(check("host"), check("c-api", "api"), check("c-web", "web")),
    )
    found = permitted(sync, catalog(), only("web"))  # type: ignore[arg-type]
    assert [row.id for row in found.command.services] == ["web"]
    assert [row.check_id for row in found.command.checks] == ["host", "c-web"]
    assert [row.key for row in found.refused] == ["service api", "check c-api"]
    assert {row.reason for row in found.refused} == {DENIED}
    assert found.refused[0].rule == 'service "api" { policy = "write" }'


def test_a_proxy_needs_the_permission_for_the_service_behind_it() -> None:
    """The rule that would allow it names that service."""
    proxy = replace(service("proxy"), kind="connect-proxy", proxy={"DestinationServiceName": "web"})
    sync = NodeSync(node=NODE, services=(proxy,))
    assert not permitted(sync, catalog(), only("proxy", "web")).refused  # type: ignore[arg-type]
    (refused,) = permitted(sync, catalog(), only("proxy")).refused  # type: ignore[arg-type]
    assert refused.rule == 'service "web" { policy = "write" }'


def test_an_unchanged_service_and_its_present_checks_need_no_permission() -> None:
    """So the health of a service whose token was deleted is still updated."""
    failing = replace(check("c-web", "web"), output="down")
    sync = NodeSync(node=NODE, services=(service("web"),), checks=(failing,), full=True)
    held = catalog(service("web"), check("c-web", "web"))
    assert permitted(sync, held, only()) == (sync, ())  # type: ignore[arg-type]


def test_the_registry_keeps_the_row_whose_change_is_refused() -> None:
    """A full sync deletes what it does not name, so it names the present row."""
    held = catalog(service("web"))
    changed = NodeSync(node=NODE, services=(service("web", 81),))
    found = permitted(changed, held, only())  # type: ignore[arg-type]
    assert found.command.services == ()
    assert found.refused[0].service == held.service("n1", "web")
    found = permitted(replace(changed, full=True), held, only())  # type: ignore[arg-type]
    assert found.command.services == (held.service("n1", "web"),)


def test_a_check_can_not_move_to_a_service_without_permission() -> None:
    """Only updates of a check of the same service are free."""
    held = catalog(service("api"), service("web"), check("c", "web"))
    sync = NodeSync(node=NODE, checks=(check("c", "api"),))
    found = permitted(sync, held, only("web"))  # type: ignore[arg-type]
    assert found.command.checks == ()
    assert [row.key for row in found.refused] == ["check c"]


def test_a_refused_service_gives_no_right_to_the_instance_that_stays() -> None:
    """The registry keeps `db` under this id, so a new check of it needs the permission for `db`."""
    proxy = {"kind": "connect-proxy", "proxy": {"DestinationServiceName": "api"}}
    row = replace(service("web"), id="db", **proxy)
    sync = NodeSync(node=NODE, services=(row,), checks=(check("new", "db"),))
    assert permitted(sync, catalog(service("db")), only("web")).command.checks == ()


def test_a_refused_check_comes_back_without_the_tags_of_its_instance() -> None:
    """They would be repeated for each check."""
    held = catalog(replace(service("db"), tags=("large",)), service("api"), check("c", "db"))
    sync = NodeSync(node=NODE, checks=(check("c", "api"),))
    (refused,) = permitted(sync, held, only()).refused
    assert (refused.check.service_id, refused.check.service_tags) == ("db", ())
