"""Two clusters join, follow each other's changes, and part."""

import pytest
from msgspec.structs import replace

from raftreg.core.access.records import Mode
from raftreg.core.datacenters.directory import ALONE, directory_of
from raftreg.core.snapshots import decoding, encoding
from raftreg.errors import NoLeader
from raftreg.schema.access.joining import parse_word
from raftreg.server.datacenters import joining
from tests.cli.relay import Relay
from tests.cli.setup.test_join import issued
from tests.server.access_rig import by, token, turn_on
from tests.server.datacenters.conftest import ADMIN
from tests.support.ports import free_port
from tests.support.waiting import eventually


@pytest.fixture
async def secure(site, tmp_path):
    sites = []
    for name in ("west", "east"):
        (tmp_path / name).mkdir()
        files = issued(tmp_path / name)
        sites.append(await site(name, enforce=True, https_port=free_port(), **files))
    return sites


async def test_two_secure_clusters_named_dc1_join_once(secure, site):
    west, east = secure
    word = await east.invite(Services=["api"])
    joined = {"Name": "west", "Other": "east", "ServicesHere": [], "ServicesThere": ["api"]}
    assert await west.use(word) == await west.use(word) == (200, joined)
    assert await west.json("GET", "/v1/catalog/datacenters") == ["dc1", "east"]
    await eventually(lambda: east.of(west).copy.is_current)
    (listed,) = (await east.admin("GET", "/v1/datacenters"))["Datacenters"]
    assert (listed["Name"], listed["State"], listed["Services"]) == ("west", "up", ["api"])
    status, text = await (await site("south")).use(word)
    assert (status, "is used up" in text) == (403, True)


async def test_a_server_of_another_ca_gets_no_secret(secure):
    west, east = secure
    word = replace(parse_word(await east.invite()), addresses=(west.relay.address,))
    status, text = await west.use(word.text())
    assert (status, "has another CA" in text) == (403, True)


async def test_an_open_cluster_needs_the_consent_of_both_sides(secure, site):
    (west, _), south = secure, await site("south")
    status, text, _ = await south.ask("PUT", "/v1/datacenters/invite")
    assert (status, "--insecure" in text) == (409, True)
    assert (await south.use(await west.invite()))[0] == 409
    assert (await west.use(await south.invite()))[0] == 409
    await west.join(south, Insecure=True)


async def test_invitations_of_hosts_and_datacenters_are_not_exchangeable(secure):
    west, east = secure
    body = {"Secret": parse_word(await east.invite()).secret.hex(), "Node": "h", "Token": "0" * 32}
    assert (await east.ask("PUT", "/v1/acl/join", json=body))[0] == 403
    of_host = parse_word((await east.admin("PUT", "/v1/acl/invitations"))["Invitation"])
    assert (await west.use(replace(of_host, datacenter="east").text()))[0] == 403


@pytest.mark.parametrize(("inviting", "joining_as"), [("", ""), ("east", ""), ("", "west")])
async def test_a_taken_name_is_refused_before_anything_is_written(site, inviting, joining_as):
    west, east = await site("west"), await site("east")
    text = "both datacenters are named dc1: run both commands with --as NAME"
    assert await west.use(await east.invite(Name=inviting), Name=joining_as) == (409, text)
    assert west.machine.state.datacenters == east.machine.state.datacenters == {}


async def test_both_directions_are_tested_before_the_invitation_is_used(site, monkeypatch):
    west, east = await site("west"), await site("east")
    word = await east.invite()
    with monkeypatch.context() as patch:
        patch.setattr(joining, "REACH_S", 1.5)
        for caller, closed in ((west, east), (east, west)):
            closed.relay.cut()
            _, text = await west.use(word)
            assert text.startswith(f"{caller.name} can't reach {closed.relay.address}: open the")
            closed.relay.mend()
    assert (await west.use(word))[0] == 200


async def test_an_interrupted_join_resumes(site, monkeypatch):
    west, east = await site("west"), await site("east")
    word = await east.invite()
    await west.json("GET", "/v1/connect/ca/roots")

    async def fail(*_, **__):
        raise NoLeader

    with monkeypatch.context() as patch:
        patch.setattr(west.replica, "propose", fail)
        assert (await west.use(word))[0] == 500
    await eventually(lambda: "has not finished" in east.of(west).reason)
    assert (await west.use(word))[0] == 200
    await eventually(lambda: east.of(west).copy.is_current)


async def test_a_rebuilt_datacenter_needs_replace_and_the_former_one_is_refused(pair, site):
    (west, east), rebuilt = pair, await site("east")
    assert "use --replace in west" in (await rebuilt.use(await west.invite()))[1]
    await rebuilt.join(west, Replace=True)
    assert await west.admin("GET", "/v1/catalog/services?dc=east") == {}
    await eventually(lambda: "has removed this datacenter" in east.of(west).reason)


async def test_a_replaced_join_keeps_the_grants_that_are_not_named(pair):
    west, east = pair
    for here, there in (pair, pair[::-1]):
        await here.grant(there, 'key_prefix "" { policy = "read" }')
        await here.admin("PUT", f"/v1/datacenter/{there.name}", {"Services": ["api"]})
    before = west.of(east).row.terms, east.of(west).row.terms
    _, joined = await west.use(await east.invite(Replace=True), Replace=True, Services=[])
    assert (joined["ServicesThere"], joined["ServicesHere"]) == (["api"], [])
    assert west.of(east).row.terms == replace(before[0], replaces=True, services=())
    assert east.of(west).row.terms == replace(before[1], replaces=True)


async def test_an_invitation_replaces_only_whom_it_names(pair, site):
    (west, east), north, other = pair, await site("north"), await site("other")
    await north.join(east, Services=["db"])
    await east.admin("PUT", "/v1/datacenter/west", {"Services": ["api"]})
    word = await east.invite(Replaces="west")
    assert (await other.use(word, Name="north"))[0] == 409
    assert (await other.use(word))[1]["ServicesThere"] == []
    assert east.of(west).row.terms.services == ("api",)


async def test_a_copy_with_the_same_mesh_ca_joins_with_a_new_trust_domain(site):
    east, copy = await site("east"), await site("copy")
    await east.json("GET", "/v1/connect/ca/roots")
    async with east.http.get(f"{east.url}/v1/snapshot") as response:
        await copy.json("PUT", "/v1/snapshot?take-mesh-ca", data=await response.read())
    assert "--new-trust-domain" in (await copy.use(await east.invite()))[1]
    await copy.json("PUT", "/v1/connect/ca/trust-domain")
    assert len(copy.machine.state.connect.roots) == 1
    await copy.join(east)


async def test_a_cluster_joins_neither_itself_nor_under_a_second_name(pair, site):
    (west, _), south = pair, await site("south")
    assert "trust domain" in (await south.use(await south.invite(), Name="other"))[1]
    assert "leave out --as" in (await west.use(await south.invite(), Name="other"))[1]


async def test_removal_ends_the_feed_and_deletes_the_copy(site, tmp_path):
    west, east = await site("west", copies_dir=tmp_path), await site("east")
    await west.join(east)
    await eventually(lambda: list(tmp_path.glob("east-*/view.saved")))
    await west.admin("DELETE", "/v1/datacenter/east")
    await west.add("n1", "later")
    await eventually(lambda: "has removed" in east.of(west).copy.problem)
    assert not east.of(west).copy.catalog.nodes
    assert (await east.ask("PUT", "/v1/kv/a?dc=west"))[0] == 403
    assert (await west.ask("GET", "/v1/catalog/nodes?dc=east"))[0] == 500
    await eventually(lambda: not list(tmp_path.iterdir()))


async def test_a_restore_keeps_the_own_datacenters(pair, site):
    (west, _), test = pair, await site("test")
    archives = []
    for each in (test, west):
        async with each.http.get(f"{each.url}/v1/snapshot", **ADMIN) as response:
            archives.append(await response.read())
    before = directory_of(west.machine.state.config)
    for each, archive in zip((west, test), archives, strict=True):
        await each.json("PUT", "/v1/snapshot?replace-tokens", data=archive, **ADMIN)
    state = test.machine.state
    assert (state.datacenters, directory_of(state.config)) == ({}, ALONE)
    assert state.acl.settings.datacenter == ""
    state = decoding.restore(encoding.snapshot(west.machine.state))
    assert (list(state.datacenters), directory_of(state.config)) == (["east"], before)


async def test_a_datacenter_that_has_moved_announces_its_addresses(pair):
    west, east = pair
    async with Relay("127.0.0.1", east.server.port) as moved:
        west.lose(east)
        row = east.machine.state.datacenters["west"]
        terms = replace(row.terms, addresses=(moved.address,))
        east.machine.state.datacenters["west"] = east.of(west).row = replace(row, terms=terms)
        await eventually(lambda: not west.of(east).copy.is_down)
        assert west.machine.state.datacenters["east"].profile.addresses == (moved.address,)


async def test_a_server_from_before_a_recovery_answers_nothing(pair):
    west, east = pair
    row = west.of(east).row
    path = f"/v1/status/leader?dc=east&from-dc=west&dc-index={row.index + 10**6}"
    assert "has replaced" in (await east.ask("GET", path, **by(row.secret.value)))[1]


async def test_both_own_names_mean_here(pair):
    west, _ = pair
    policy = {"Name": "p", "Rules": 'key "a" { policy = "write" }', "Datacenters": ["west"]}
    await west.admin("PUT", "/v1/acl/policy", policy)
    made = await west.admin("PUT", "/v1/acl/token", {"Policies": [{"Name": "p"}]})
    await west.json("PUT", "/v1/kv/a?dc=WEST", data=b"1", **by(made["SecretID"]))
    assert await west.admin("GET", "/v1/kv/a?raw&dc=dc1") == "1"
    _, text, _ = await west.ask("GET", "/v1/kv/a?dc=north", **by(await token(west, "")))
    assert text == 'No path to datacenter "north": joined are east'


@pytest.mark.parametrize("mode", [Mode.ENFORCE, Mode.AUDIT])
async def test_changes_need_the_right_to_write_acl(pair, mode):
    west, _ = pair
    await turn_on(west, mode)
    caller = by(await token(west, 'operator = "write"\nacl = "read"'))
    for line in ("PUT s/invite", "PUT s/join", "PUT /east", "DELETE /east"):
        method, rest = line.split()
        assert (await west.ask(method, f"/v1/datacenter{rest}", **caller))[0] == 403


async def test_no_invitation_may_replace_any_datacenter(site):
    east, west, north = await site("east"), await site("west"), await site("north")
    early = await east.invite(Replace=True)
    await west.join(east)
    assert (await north.use(early, Name="west"))[0] == 409
    await north.join(east)
    status, said, _ = await east.ask("PUT", "/v1/datacenters/invite", json=east.terms(Replace=True))
    assert (status, "--replaces" in said) == (409, True)
