"""A short command that changes an owned entry goes through, says so, and keeps the owner."""

import pytest

from raftreg.core.config.owners import OWNER, owner_of
from tests.cli.mesh_shell import sh  # noqa: F401

# ruff: noqa: F811
SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
SITE = {"Port": 8080, "Protocol": "http", "Services": [{"Name": "api", "Hosts": ["a.test"]}]}
WEB = {"Name": "web", "Action": "allow"}


def legs(share):
    return [{"ServiceSubset": n, "Weight": w} for n, w in (("v1", 100 - share), ("v2", share))]


async def put(sh, kind, name, owner="platform", **fields):
    """Write an entry, and return its revision."""
    entry = {"Kind": kind, "Name": name, "Meta": {OWNER: owner} if owner else {}, **fields}
    await sh.api.json("PUT", "/v1/config", json=entry)
    return str(sh.entries()[kind, name])


async def warned(sh, *words):
    """Run a command, and return the entries that it names as owned."""
    end = (
        " is kept in the files of platform: their next write will undo this change. "
        "Make it there too."
    )
    lines = (await sh.ok(*words)).err.splitlines()
    return sorted(it.removeprefix("Warning: ").removesuffix(end) for it in lines if end in it)


@pytest.fixture
async def owned(sh):
    await put(sh, "service-defaults", "api", Protocol="http")
    await put(sh, "service-defaults", "db")
    await put(sh, "service-intentions", "api", Sources=[WEB, {"Name": "job", "Action": "allow"}])
    await put(sh, "service-resolver", "api", Subsets=SUBSETS)
    await put(sh, "service-splitter", "api", Splits=legs(10))
    await put(sh, "service-splitter", "api", Splits=legs(20))
    await put(sh, "ingress-gateway", "edge", Listeners=[SITE])
    await put(sh, "terminating-gateway", "external", Services=[{"Name": "pay"}])
    return sh


@pytest.mark.parametrize(
    ("command", "entries"),
    [
        ("intention create shop api", ["service-intentions api"]),
        ("intention create --replace --description why web api", ["service-intentions api"]),
        ("intention create --replace job api", []),
        ("intention create web db", []),
        ("intention delete web api", ["service-intentions api"]),
        ("edge add b.test db", ["ingress-gateway edge", "service-defaults db"]),
        ("edge add b.test api", ["ingress-gateway edge", "service-intentions api"]),
        ("edge remove a.test", ["ingress-gateway edge"]),
        ("external add mail http://127.0.0.1:9", ["terminating-gateway external"]),
        ("external remove pay", ["terminating-gateway external"]),
        ("mesh split api v2=50", ["service-splitter api"]),
        ("mesh split api v2=20", []),
        ("mesh rollback api", ["service-splitter api"]),
        ("chaos allow api", ["service-defaults api"]),
    ],
)
async def test_a_command_warns_and_keeps_the_owner(owned, command, entries):
    keys = list(owned.entries())
    assert await warned(owned, *command.split()) == entries
    assert {owner_of(owned.body(*key)) for key in keys} == {"platform"}


async def test_a_deletion_warns(owned):
    assert await warned(owned, "config", "delete", "service-defaults", "DB") == [
        "service-defaults db"
    ]
    await owned.ok("intention", "delete", "job", "api")
    assert await warned(owned, "intention", "delete", "web", "api") == ["service-intentions api"]
    assert owned.body("service-intentions", "api") is None


async def test_an_emptied_entry_takes_new_content(owned):
    for _ in range(2):
        await owned.ok("edge", "remove", "a.test")
        await owned.ok("external", "remove", "pay")
        assert "ingress-gateway edge" in await warned(owned, "edge", "add", "a.test", "api")
        added = await warned(owned, "external", "add", "pay", "http://127.0.0.1:9")
        assert added == ["terminating-gateway external"]


@pytest.mark.parametrize("former", ["", "others"])
async def test_an_earlier_version_gets_the_present_owner(owned, former):
    key = "service-splitter", "api"
    revision = await put(owned, *key, former, Splits=legs(30))
    for command in ("mesh", "rollback", "api"), ("config", "restore", *key, revision):
        await put(owned, *key, former, Splits=legs(30))
        await put(owned, *key, Splits=legs(40))
        assert await warned(owned, *command) == ["service-splitter api"]
        assert owned.body(*key) == {"Splits": legs(30), "Meta": {OWNER: "platform"}}
    assert await warned(owned, "config", "restore", *key, revision) == []


async def test_a_first_split_belongs_to_the_owner_of_the_resolver(owned):
    await owned.api.json("DELETE", "/v1/config/service-splitter/api")
    ran = await owned.ok("mesh", "split", "api", "v1=90", "v2=10")
    assert owner_of(owned.body("service-splitter", "api")) == "platform"
    assert "service-splitter api now belongs to platform: their next write with --prune" in ran.err


async def test_a_first_subset_belongs_to_the_owner_of_the_splitter(sh):
    await put(sh, "service-defaults", "api", "", Protocol="http")
    await put(sh, "service-splitter", "api", Splits=[{"Weight": 100}])
    await sh.ok("mesh", "split", "api", "v2=10", "--subset", "v2=Service.Meta.version == v2")
    assert owner_of(sh.body("service-resolver", "api")) == "platform"


async def test_a_split_takes_no_existing_entry(owned):
    await put(owned, "service-splitter", "api", "", Splits=legs(30))
    assert await warned(owned, "mesh", "split", "api", "v2=50") == []
    assert owner_of(owned.body("service-splitter", "api")) == ""


async def test_a_rollback_passes_a_change_of_the_owner_alone(owned):
    key = "service-splitter", "api"
    for owner, share in ("", 30), ("", 40), ("platform", 40):
        await put(owned, *key, owner, Splits=legs(share))
    assert await warned(owned, "mesh", "rollback", "api") == ["service-splitter api"]
    assert owned.body(*key) == {"Splits": legs(30), "Meta": {OWNER: "platform"}}
