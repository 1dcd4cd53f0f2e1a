"""Records name the actor of a change, and its old and new values."""

import msgspec
import pytest
from msgspec.structs import replace

from raftreg.core.access.host_tokens import person_accessor, person_admit
from raftreg.core.access.invitations import Invitation, InvitationCreate, InvitationRevoke
from raftreg.core.access.records import AclToken, hash_secret
from raftreg.core.changes import Note
from raftreg.core.history import row_diff
from raftreg.core.history.origin import Actor, Origin
from raftreg.core.history.records import Record, records_of
from raftreg.core.login.records import AuthMethod, AuthMethodSet, BindingRule, BindingRuleSet
from raftreg.model import ConfigEntry
from tests.server.access_rig import MANAGEMENT, by, let_anonymous, put_policy, token, turn_on
from tests.server.history.rig import changes, on_disk, put, texts

ADMIN = by(MANAGEMENT)
AUDITOR = """acl = "read"
operator = "read"
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
"""


@pytest.fixture(autouse=True)
async def _closed(api):
    await turn_on(api)


async def admit(api, name, secret):
    """Admit a person with all rights, and return the id of the invitation."""
    row = Invitation(secret_hash=hash_secret(f"invitation {secret}"), user=name)
    await api.server.write(InvitationCreate(invitation=row))
    await api.server.write(person_admit(row, secret, 1))
    return row.id


async def last(api, **options):
    """Return the differences of the newest change."""
    found = (await changes(api, **(options or ADMIN)))[0]["Differences"]
    return [(each["Path"], each.get("Old"), each.get("New")) for each in found]


async def test_a_policy_shows_its_rules_and_a_repeated_write_nothing(api):
    await put_policy(api, 'service "pay" { policy = "read" }\nacl = "read"')
    for _ in range(2):
        await put_policy(api, 'service "pay" { policy = "write" }\nkey_prefix "" {policy = "deny"}')
    assert await last(api) == [
        ('service "pay"', "read", "write"),
        ("acl", "read", None),
        ('key_prefix ""', None, "deny"),
    ]
    assert (await texts(api, **ADMIN)).count('changed policy "test"') == 1


async def test_tokens_and_roles_name_their_links(api):
    await put_policy(api, "")
    role = {"Name": "dev", "Policies": [{"Name": "test"}]}
    await api.json("PUT", "/v1/acl/role", json=role, **ADMIN)
    assert await last(api) == [("grants", None, {"policies": ["test"]})]
    made = await api.json("PUT", "/v1/acl/token", json={}, **ADMIN)
    path = f"/v1/acl/token/{made['AccessorID']}"
    for _ in range(2):
        await api.json("PUT", path, json={"Roles": [{"Name": "dev"}]}, **ADMIN)
    assert await last(api) == [("roles", None, ["dev"])]
    await api.json("DELETE", path, **ADMIN)
    assert await last(api) == [("roles", ["dev"], None)]
    assert len([each for each in await changes(api, **ADMIN) if each["Name"] in path]) == 4


async def test_logins_and_invitations_show_no_secret(api, tmp_path):
    for host in "ab":
        config = msgspec.json.encode({"Host": host, "serviceAccountJWT": f"s3cret-{host}"})
        await api.server.write(AuthMethodSet(method=AuthMethod(name="k", type="k", config=config)))
    assert await last(api) == [
        ("config.Host", "a", "b"),
        ("config.serviceAccountJWT", "hidden", "hidden"),
    ]
    rule = BindingRule(id="1", method="k", bind_type="role", bind_name="dev")
    await api.server.write(BindingRuleSet(rule=rule))
    await api.server.write(BindingRuleSet(rule=replace(rule, bind_name="ops"), update=True))
    assert await last(api) == [("bind_name", "dev", "ops")]
    await admit(api, "bob", "bob's")
    assert (await changes(api, **ADMIN))[2]["Differences"] == [
        {"Path": "user", "New": "bob"},
        {"Path": "admin", "New": True},
    ]
    stored = on_disk(tmp_path / "history")
    assert b"s3cret" not in stored
    assert hash_secret("bob's") not in stored


def test_no_bytes_and_no_private_key_is_recorded():
    class Row(msgspec.Struct):
        former: tuple[bytes, ...]

    entries = [
        ConfigEntry(kind="inline-certificate", name="a", body={"PrivateKey": each}) for each in "xy"
    ]
    tokens = [AclToken(accessor="a", secret_hash=each) for each in (b"x", b"y")]
    for rows in (entries, tokens, (Row((b"x",)), Row((b"y",)))):
        (difference,), _ = row_diff.diff_of(Note("row", "changed", rows=tuple(rows)))
        assert {each.strip("[]") for each in difference[1:]} == {'"hidden"'}


@pytest.mark.parametrize("names", [["k" * 5000], [f"k{number}" for number in range(1000)]])
async def test_a_long_difference_is_cut(api, names):
    await put_policy(api, "\n".join(f'key "{name}" {{ policy = "read" }}' for name in names))
    change = (await changes(api, **ADMIN))[0]
    assert change["Cut"]
    assert 0 < len(msgspec.json.encode(change["Differences"])) < 3 * row_diff.RECORD_CHARS_MAX


def test_records_keep_the_positions_and_the_format_of_0_5():
    row = AclToken(accessor="a", secret_hash=b"")
    notes = [Note("token", "changed", rows=(row, each)) for each in (row, replace(row, local=True))]
    ((_, record, _),) = records_of(5, Origin(1, Actor("a", holder="bob")), notes, False)
    assert record.place == (5, 1)

    def former(kind, count, **types):
        fields = [(name, types.get(name, object)) for name in kind.__struct_fields__[:count]]
        return msgspec.defstruct("Former", fields, array_like=True)

    old = msgspec.msgpack.decode(
        msgspec.msgpack.encode(record), type=former(Record, 15, actor=former(Actor, 7))
    )
    again = msgspec.msgpack.decode(msgspec.msgpack.encode(old), type=Record)
    assert again == replace(record, differences=(), actor=Actor("a"))


async def test_by_finds_all_tokens_of_a_person_and_no_imitation(api):
    first = await admit(api, "bob", "first")
    await admit(api, "bob", "second")
    rights = {"Policies": [{"Name": "global-management"}]}
    body = rights | {"Description": "person bob"}
    false = (await api.json("PUT", "/v1/acl/token", json=body, **ADMIN))["SecretID"]
    path = f"/v1/acl/token/{person_accessor(first)}"
    await api.json("PUT", path, json=rights | {"Description": "person ann"}, **ADMIN)
    for key, secret in {"a": "first", "b": false, "c": "second"}.items():
        await api.json("PUT", f"/v1/kv/{key}", **by(secret))
    await api.server.write(InvitationRevoke(id=first))
    assert await texts(api, "by=bob", **ADMIN) == ["created key a", "created key c"]
    assert [each["By"]["Text"] for each in await changes(api, "prefix=", **ADMIN)] == [
        'bob with token "person bob" from 127.0.0.1',
        'token "person bob" from 127.0.0.1',
        'bob with token "person ann" from 127.0.0.1',
    ]
    assert await texts(api, f"accessor={person_accessor(first)[:8]}", **ADMIN) == ["created key a"]
    page = await api.json("GET", "/v1/history?by=ann", **ADMIN)
    assert (page["Changes"], page["Unknown"]) == ([], 'nobody with the name "ann" has a token')


async def test_by_finds_the_records_of_0_5(api):
    invitation = await admit(api, "bob", "first")
    await api.server.write(InvitationRevoke(id=invitation))
    for key, actor in {
        "person": Actor(person_accessor(invitation), "renamed"),
        "grant": Actor("a", "user bob on h1"),
        "imitation": Actor("b", "person bob"),
        "new imitation": Actor("c", "user bob on h1", holder=""),
    }.items():
        await api.server.context.writes.propose(put(key), actor)
    assert await texts(api, "by=bob", **ADMIN) == ["created key person", "created key grant"]


async def test_a_filter_that_cannot_work_is_refused(api):
    for end in "12":
        body = {"AccessorID": f"abcdef01-0000-4000-8000-00000000000{end}"}
        await api.json("PUT", "/v1/acl/token", json=body, **ADMIN)
    for query in ("accessor=abcdef01", "accessor=abc", "accessor=bob", "by=", "since=3&until=2"):
        assert (await api.ask("GET", f"/v1/history?{query}", **ADMIN))[0] == 400, query
    assert (await api.ask("GET", "/v1/history?by=bob", **by(await token(api, ""))))[0] == 403


async def test_the_anonymous_token_has_changes(api):
    await let_anonymous(api, 'key "a" { policy = "write" }')
    await api.json("PUT", "/v1/kv/a")
    await api.json("PUT", "/v1/kv/b", **ADMIN)
    assert await texts(api, "accessor=anonymous&prefix=", **ADMIN) == ["created key a"]


async def test_an_auditor_sees_all_changes_that_no_rule_denies_but_no_values(api):
    auditor = by(await token(api, AUDITOR + 'key_prefix "hr/" { policy = "deny" }'))
    for key in ("a", "a", "hr/a"):
        await api.server.write(put(key, str(api.machine.state.index).encode()))
    assert await texts(api, "prefix=", **auditor) == ["created key a", "changed key a"]
    index = (await changes(api, "key=a", **auditor))[0]["Index"]
    assert (await api.ask("GET", f"/v1/kv/a?at={index - 1}", **auditor))[0] == 403
    assert (await api.json("GET", f"/v1/history/undo/{index}", **auditor))["Keys"] == []
    for query, is_hidden in {"key=a": False, "key=hr/a": True, "": True}.items():
        page = await api.json("GET", f"/v1/history?{query}", **auditor)
        assert bool(page["Hidden"]) is is_hidden


async def test_the_values_of_an_entry_need_the_right_to_read_it(api):
    auditor, reader = await token(api, AUDITOR, "auditor"), await token(api, 'acl = "read"')
    path = "/v1/connect/intentions/exact?source=web&destination=pay"
    for action in ("deny", "allow", "allow"):
        await api.json("PUT", path, json={"Action": action}, **ADMIN)
    assert await last(api, **by(auditor)) == [("Sources[web].Action", "deny", "allow")]
    assert await last(api, **by(reader)) == []
    assert len(await changes(api, "service=pay", **by(reader))) == 2


async def test_an_intention_to_all_services_is_a_change_of_each(api):
    path = "/v1/connect/intentions/exact?source=web&destination=*"
    await api.json("PUT", path, json={"Action": "allow"}, **ADMIN)
    assert [each["Name"] for each in await changes(api, "service=pay", **ADMIN)] == [
        "service-intentions/*"
    ]
