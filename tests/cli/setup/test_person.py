"""A person joins by an invitation."""

import os

import pytest
from msgspec.structs import replace

from raftreg.client import RegistryClient
from raftreg.client.access.client_file import user_directory
from raftreg.client.access.defaults import find_target
from raftreg.errors import ConfigurationError, Conflict, Forbidden
from raftreg_cli.contexts.remote import follow
from raftreg_cli.setup import join
from raftreg_cli.setup.person import Person
from tests.server.access_rig import MANAGEMENT, by
from tests.support.waiting import LIMIT_S

PATH = "/v1/acl/invitations"


@pytest.fixture
def person(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home"))
    return Person(tmp_path / "home/raftreg/contexts/dc1")


async def test_a_person_works_until_the_invitation_is_revoked(cluster, person, tmp_path):
    word = await cluster.invite(User="ops")
    for _ in range(2):
        await person.join(word, LIMIT_S)
    with pytest.raises(Forbidden, match="used up"):
        await Person(tmp_path / "second").join(word, LIMIT_S)
    (listed,) = await cluster.api.json("GET", PATH, **by(MANAGEMENT))
    assert listed["UsedBy"] == ["ops"]
    async with RegistryClient() as client:
        assert await client.kv.put("a", "1")
        await cluster.api.json("DELETE", f"{PATH}/{listed['ID']}", **by(MANAGEMENT))
        with pytest.raises(Forbidden, match="revoked"):
            await person.join(word, LIMIT_S)
        with pytest.raises(Forbidden, match=r"(?s)ACL not found.*`raftreg leave --dir /"):
            await client.kv.get("a")
    new = await cluster.invite(User="ops")
    with pytest.raises(Conflict, match="raftreg leave"):
        await person.join(new, LIMIT_S)
    await person.leave(force=False)
    await person.join(new, LIMIT_S)


async def test_a_reader_changes_nothing_gets_no_ca_and_may_leave(cluster, person):
    await person.join(await cluster.invite(User="ops", ReadOnly=True), LIMIT_S)
    own = by(find_target().token())
    assert (await cluster.api.ask("GET", "/v1/kv/a", **own))[0] == 404
    for request in ("PUT /v1/kv/a", f"PUT {PATH}", "GET /v1/snapshot", "GET /v1/acl/authority"):
        assert (await cluster.api.ask(*request.split(), **own))[0] == 403
    with pytest.raises(ConfigurationError, match="needs an agent"):
        find_target(is_local=True)
    await person.leave(force=False)
    assert (await cluster.api.ask("GET", "/v1/kv/a", **own))[0] == 403
    assert not person.directory.exists()


async def test_on_a_host_of_the_cluster_a_person_uses_its_agent(cluster, person, monkeypatch):
    host = cluster.host()
    await join.join(host, await cluster.invite(), LIMIT_S)
    monkeypatch.setattr("raftreg.client.access.client_file.DIRECTORY", host.layout.config)
    await person.join(await cluster.invite(User="ops"), LIMIT_S)
    assert find_target().file.is_of_person
    assert find_target(is_local=True).file.is_of_host


async def test_files_in_the_directory_of_the_user_are_a_context_like_others(cluster, person):
    old, new = await cluster.invite(User="ops"), await cluster.invite(User="bob")
    await Person(user_directory()).join(old, LIMIT_S)  # as 0.5 did
    assert Person.invited(old, None).directory == user_directory()
    with pytest.raises(Conflict, match="--context NAME"):
        Person.invited(new, person.name)
    await Person.invited(new, "other").join(new, LIMIT_S)
    assert find_target().context.name == "dc1"
    await Person(user_directory()).leave(force=False)
    with pytest.raises(ConfigurationError, match="no context 'dc1'"):
        find_target()
    again = await cluster.invite(User="ops")
    await Person.invited(again, None).join(again, LIMIT_S)
    assert find_target().context.directory == person.directory


async def test_addresses_of_a_load_balancer_stay_also_in_a_file_of_the_former_version(
    cluster, person
):
    await person.join(await cluster.invite(User="ops"), LIMIT_S)
    file, (url,) = person.directory / "client.toml", find_target().addresses
    other = f"https://localhost:{url.rpartition(':')[2]}"
    file.write_text(before := file.read_text().replace(url, other))
    os.utime(file, (0, 0))
    async with RegistryClient() as client:
        await follow(client, person.directory, other)
        assert client.last_good == other
    assert (file.read_text(), file.stat().st_mtime > 0) == (before, True)


async def test_an_invitation_serves_only_its_own_kind(cluster, person):
    with pytest.raises(Forbidden, match="is for hosts"):
        await person.join(replace(await cluster.invite(), user="ops"), LIMIT_S)
    with pytest.raises(Forbidden, match="is for a person"):
        await join.join(cluster.host(), await cluster.invite(User="ops"), LIMIT_S)
    for body in ({"ReadOnly": True}, {"User": "ops", "Services": ["web"]}):
        assert (await cluster.api.ask("PUT", PATH, json=body, **by(MANAGEMENT)))[0] == 400
