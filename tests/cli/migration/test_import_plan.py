"""Comparison of access control, configuration entries and prepared queries of two registries."""

from typing import Any

import msgspec
import pytest

from raftreg.core import levels
from raftreg.core.access.records import ANONYMOUS_ID, MANAGEMENT_ID
from raftreg.core.apply import apply
from raftreg.core.results import Refused
from raftreg.core.state import State
from raftreg.server.access.json import policy_json, role_json, token_json
from raftreg.server.config.json import config_entry_json
from raftreg.server.prepared_queries.json import query_json
from raftreg_cli.migration.importing.denials import with_default_deny
from raftreg_cli.migration.importing.objects import Kind, command, present, record_of, with_id_of
from raftreg_cli.migration.importing.plan import Objects, Plan, plan

NOW_MS = 1_800_000_000_000
WEB, OPS, CI, GEO = (f"6f1b6a0e-0a1e-4d5a-8c1a-{number:012}" for number in range(1, 5))
SECRET = "0f1b6a0e-0a1e-4d5a-8c1a-999999999999"
Row = dict[str, Any]


def policy(rules: str = 'key_prefix "a/" { policy = "read" }', **more: Any) -> Row:
    return {"ID": WEB, "Name": "web", "Description": "", "Rules": rules, "Hash": "x", **more}


def role(**more: Any) -> Row:
    return {"ID": OPS, "Name": "ops", "Policies": [{"ID": WEB, "Name": "web"}], **more}


def token(**more: Any) -> Row:
    links = {"Policies": [{"ID": WEB, "Name": "web"}], "Roles": [{"ID": OPS, "Name": "ops"}]}
    return (
        {"AccessorID": CI, "SecretID": SECRET, "Description": "ci", "Local": False} | links | more
    )


def entry(kind: str, name: str, **more: Any) -> Row:
    return {"Kind": kind, "Name": name, "CreateIndex": 7, "ModifyIndex": 9, **more}


ALL: Objects = {
    Kind.POLICY: [policy(), {"ID": MANAGEMENT_ID, "Name": "global-management", "Rules": "x"}],
    Kind.ROLE: [role()],
    Kind.TOKEN: [token(), {"AccessorID": ANONYMOUS_ID, "Description": "Anonymous Token"}],
    Kind.ENTRY: [
        entry("service-splitter", "web", Splits=[{"Weight": 100, "ServiceSubset": "v1"}]),
        entry("service-resolver", "web", Subsets={"v1": {"Filter": "Service.Meta.v == 1"}}),
        entry("service-intentions", "web", Sources=[{"Name": "api", "Action": "deny"}]),
        entry("service-defaults", "web", Protocol="http", MeshGateway={}, Expose={}),
    ],
    Kind.QUERY: [{"ID": GEO, "Name": "geo", "Token": SECRET, "Service": {"Service": "web"}}],
}


class Raftreg:
    """The state of raftreg, with what an import remembers."""

    def __init__(self) -> None:
        self.state = State()
        self.state.level, self.state.time_ms = levels.NEWEST, NOW_MS
        self.imported: dict[str, int] = {}

    def objects(self) -> dict[Kind, list[Row]]:
        """Return all objects as the API shows them."""
        acl = self.state.acl
        return {
            Kind.POLICY: [dict(policy_json(row, acl)) for row in acl.policies.values()],
            Kind.ROLE: [dict(role_json(row, acl)) for row in acl.roles.values()],
            Kind.TOKEN: [dict(token_json(row, acl, "")) for row in acl.tokens.values()],
            Kind.ENTRY: [config_entry_json(row) for row in self.state.config.values()],
            Kind.QUERY: [dict(query_json(row)) for row in self.state.queries.rows.values()],
        }

    def compared(self, consul: Objects, *replaced: str) -> Plan:
        """Return the plan of an import."""
        return plan(consul, self.objects(), self.imported, now_ms=NOW_MS, replaced=replaced)

    def write(self, kind: Kind, row: Row) -> int:
        """Write an object as a server does; return its index."""
        record = record_of(kind, row, self.state)
        old = present(self.state, record)
        record = record if old is None else with_id_of(record, old)
        applied = apply(self.state, command(record, update=old is not None), NOW_MS)
        assert not isinstance(applied.result, Refused), applied.result
        return applied.index

    def run(self, consul: Objects, *replaced: str) -> Plan:
        """Import everything, and return the plan."""
        found = self.compared(consul, *replaced)
        for each in found.writes:
            self.imported[each.key] = self.write(each.kind, each.body)
        self.imported.update(found.equal)
        return found


def names(found: Plan) -> list[str]:
    return [each.item.name for each in found.writes]


def test_all_kinds_are_written_in_an_order_in_which_links_exist() -> None:
    """Afterwards both registries are equal."""
    raftreg = Raftreg()
    found = raftreg.run(ALL)
    order = names(found)
    assert order[:3] == ["policy/web", "role/ops", f"token/{CI}"]
    assert order.index("service-resolver/web") < order.index("service-splitter/web")
    assert {"service-defaults/web", "service-intentions/web", "query/geo"} < set(order)
    assert not found.impossible
    assert not found.kept
    again = raftreg.compared(ALL)
    assert not again.writes
    assert len(again.equal) == 9  # with the anonymous token


def test_changes_in_consul_are_written_and_those_in_raftreg_stay() -> None:
    """An object that both have changed is raftreg's, until somebody names it."""
    raftreg = Raftreg()
    raftreg.run(ALL)
    changed = {**ALL, Kind.POLICY: [policy("")]}
    assert names(raftreg.run(changed)) == ["policy/web"]
    raftreg.write(Kind.POLICY, policy('key "b" { policy = "write" }'))
    found = raftreg.compared(ALL)
    assert not found.writes
    assert [(each.name, each.reason) for each in found.kept] == [
        ("policy/web", "differs in raftreg: rules")
    ]
    assert names(raftreg.run(ALL, "policy/web")) == ["policy/web"]
    assert not raftreg.compared(ALL).kept


def test_a_token_that_was_deleted_in_raftreg_does_not_come_back() -> None:
    """The deletion may have revoked the token."""
    raftreg = Raftreg()
    raftreg.run(ALL)
    raftreg.state.acl.remove_token(CI)
    found = raftreg.compared(ALL)
    assert not found.writes
    assert [(each.name, each.reason) for each in found.kept] == [
        (f"token/{CI}", "deleted in raftreg")
    ]


def test_objects_that_were_deleted_in_consul_are_named_unless_raftreg_changed_them() -> None:
    """Tokens come before the policies that they link to."""
    raftreg = Raftreg()
    raftreg.run(ALL)
    raftreg.write(Kind.ROLE, role(Description="ours"))
    left = {**ALL, Kind.POLICY: [], Kind.ROLE: [], Kind.TOKEN: []}
    gone = [each.item.name for each in raftreg.compared(left).gone]
    assert gone == [f"token/{CI}", "policy/web"]


def test_rights_of_the_anonymous_token_are_copied() -> None:
    """It exists in every registry, and is no change while it has no rights."""
    raftreg = Raftreg()
    anonymous = {"AccessorID": ANONYMOUS_ID, "Policies": [{"ID": WEB, "Name": "web"}]}
    found = raftreg.run({Kind.POLICY: [policy()], Kind.TOKEN: [anonymous]})
    assert names(found) == ["policy/web", f"token/{ANONYMOUS_ID}"]
    assert raftreg.state.acl.tokens[ANONYMOUS_ID].grants.policies == (WEB,)
    raftreg.write(Kind.TOKEN, {"AccessorID": ANONYMOUS_ID})
    (kept,) = raftreg.compared({Kind.POLICY: [policy()], Kind.TOKEN: [anonymous]}).kept
    assert kept.reason == "differs in raftreg: grants"


def test_objects_with_another_id_in_raftreg_are_found_by_name() -> None:
    """Somebody may have created them by hand before."""
    raftreg = Raftreg()
    raftreg.write(Kind.POLICY, policy(ID=GEO))
    found = raftreg.compared({Kind.POLICY: [policy()], Kind.ROLE: [role()]})
    assert names(found) == ["role/ops"]
    assert list(found.equal) == [f"policy/{WEB}"]
    changed = raftreg.compared({Kind.POLICY: [policy("")]}, "policy/web")
    assert [each.target for each in changed.writes] == [GEO]


def test_a_token_whose_secret_raftreg_has_under_another_id_is_not_created_again() -> None:
    """The first management token may have been created with Consul's secret."""
    raftreg = Raftreg()
    raftreg.write(Kind.TOKEN, {"AccessorID": GEO, "SecretID": SECRET, "Description": "ci"})
    objects = raftreg.objects()
    for row in objects[Kind.TOKEN]:
        if row["AccessorID"] == GEO:
            row["SecretID"] = SECRET
    mine = {"AccessorID": CI, "SecretID": SECRET, "Description": "ci"}
    found = plan({Kind.TOKEN: [mine]}, objects, {}, now_ms=NOW_MS)
    assert not found.writes
    assert list(found.equal) == [f"token/{CI}"]


@pytest.mark.parametrize(
    ("kind", "row", "reason"),
    [
        (Kind.TOKEN, token(SecretID="master"), "its secret is no UUID"),
        (Kind.TOKEN, token(SecretID="<hidden>"), "Consul does not show its secret"),
        (Kind.TOKEN, token(AuthMethod="k8s"), "a login with the auth method 'k8s' created it"),
        (Kind.TOKEN, token(Legacy=True, Rules="x"), "it has rules of its own"),
        (Kind.TOKEN, token(), 'No such ACL policy with name "web"'),
        (Kind.POLICY, policy('servce "a" { policy = "read" }'), 'unknown resource "servce"'),
        (Kind.QUERY, {"ID": GEO, "Session": SECRET}, "it ends with its session in Consul"),
        (Kind.ENTRY, entry("service-splitter", "x", Splits=[{"Weight": 50}]), "100"),
        (Kind.ENTRY, entry("service-splitter", "x", Splits=[{"Weight": 100}]), "protocol"),
    ],
)
def test_the_report_says_why_raftreg_can_not_have_an_object(
    kind: Kind, row: Row, reason: str
) -> None:
    """Nothing is written for it, and no secret is told."""
    found = Raftreg().compared({kind: [row]})
    assert not found.writes
    (item,) = found.impossible
    assert reason in item.reason
    assert SECRET not in msgspec.json.encode(item).decode()


def test_a_write_names_its_object_by_the_id_of_raftreg() -> None:
    """Ids are Consul's where raftreg has no such object."""
    found = Raftreg().compared(ALL)
    targets = {each.key: each.target for each in found.writes}
    assert targets[f"policy/{WEB}"] == WEB
    assert targets["service-defaults/web"] == "web"
    assert {each.old_index for each in found.writes} == {None}


def test_an_object_that_was_created_again_in_consul_is_updated() -> None:
    """The object has another id in Consul. Tokens that link to it never lose rights."""
    raftreg = Raftreg()
    raftreg.run(ALL)
    again = {**ALL, Kind.POLICY: [policy("", ID=GEO)]}
    found = raftreg.run(again)
    assert [(each.item.name, each.target) for each in found.writes] == [("policy/web", WEB)]
    assert not found.kept
    assert not found.gone
    after = raftreg.compared(again)
    assert not after.writes
    assert not after.gone


def test_a_default_that_denies_becomes_intentions() -> None:
    """A request that meets no permission must not get the `allow` of all other services."""
    reads = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}
    consul = [
        entry("proxy-defaults", "global", Config={"protocol": "http"}),
        entry("service-intentions", "db", Sources=[reads]),
        entry("service-intentions", "api", Sources=[reads, {"Name": "*", "Action": "allow"}]),
    ]
    found = plan({Kind.ENTRY: with_default_deny(consul)}, {}, {}, now_ms=NOW_MS)
    sources = {each.target: each.body.get("Sources") for each in found.writes}
    assert (sources["*"], sources["db"]) == ([{"Name": "*", "Action": "deny"}], [reads])
    assert [each["Action"] for each in sources["api"][0]["Permissions"]] == ["allow", "deny"]
    assert with_default_deny(with_default_deny(consul[:2])) == with_default_deny(consul[:2])


def test_intentions_that_cannot_be_imported_leave_their_service_closed() -> None:
    sources = [{"Name": "web", "Namespace": "ops", "Action": "allow"}]
    consul = [
        entry("service-intentions", "db", Sources=[*sources, {"Name": "*", "Action": "deny"}]),
        entry("service-intentions", "open", Sources=sources),
    ]
    found = plan({Kind.ENTRY: consul}, {}, {}, now_ms=NOW_MS)
    (written,) = found.writes
    assert (written.target, written.body["Sources"]) == ("db", [{"Name": "*", "Action": "deny"}])
    assert ["denies all calls" in each.reason for each in found.impossible] == [True, False]
