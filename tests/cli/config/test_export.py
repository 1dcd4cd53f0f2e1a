"""`raftreg config export` writes files from which `config write` makes the same entries."""

import json
from random import Random

import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st

from raftreg.core.config.entries import KINDS
from raftreg.core.config.entry_rules import ONLY_NAMES
from raftreg.core.config.owners import with_owner
from tests.agent.mesh.entry_values import SERVICES, body
from tests.cli.config.repository import repo  # noqa: F401
from tests.cli.mesh_shell import sh  # noqa: F401

# ruff: noqa: F811
#: A valid body for the kinds of which few random ones are valid.
VALID = {
    "proxy-defaults": {"Config": {"protocol": "http", "odd": [None, 1.5, {"a": {}}]}},
    "inline-certificate": {"Certificate": "c", "PrivateKey": "-----BEGIN PRIVATE KEY-----"},
    "jwt-provider": {"Issuer": "i", "JSONWebKeySet": {"Local": {"Filename": "keys.json"}}},
    "api-gateway": {"Listeners": [{"Name": "l", "Port": 80, "Protocol": "http"}]},
    "service-splitter": {"Splits": [{"Weight": 100}]},
    "service-intentions": {"Sources": [{"Name": "*", "Action": "deny"}]},
}


@pytest.fixture(scope="module")
def bodies():
    """Random bodies of each kind, the same in each run."""
    found = {kind: [] for kind in KINDS}
    for kind, drawn in found.items():

        @seed(92)
        @settings(
            max_examples=25,
            database=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(st.tuples(st.just(drawn.append), body(kind)))
        def draw(pair):
            pair[0](pair[1])

        draw()
    return found


async def shuffle(sh, bodies, rng, count):
    """Write and delete random entries. The server refuses some."""
    for _ in range(count):
        kind = rng.choice(sorted(KINDS.keys() - {"inline-certificate"}))
        name = ONLY_NAMES.get(kind) or rng.choice(SERVICES)
        if rng.random() < 0.15:
            await sh.api.ask("DELETE", f"/v1/config/{kind}/{name}")
        else:
            entry = {**rng.choice(bodies[kind]), "Kind": kind, "Name": name}
            await sh.api.ask("PUT", "/v1/config", json=entry)


def stored(sh):
    """Return the bodies without owners. The order of sources has no meaning."""
    found = {key: with_owner(sh.body(*key), "") for key in sh.entries()}
    for each in found.values():
        each["Sources"] = sorted(each.get("Sources", ()), key=lambda source: source["Name"])
    return found


@pytest.mark.parametrize("number", range(6))
async def test_random_entries_are_exported_and_restored_after_drift(repo, sh, bodies, number):
    rng = Random(number)
    for kind in sorted(KINDS):
        entry = {"Kind": kind, "Name": ONLY_NAMES.get(kind, "z"), **VALID.get(kind, {})}
        await sh.api.json("PUT", "/v1/config", json=entry)
    await shuffle(sh, bodies, rng, 80)
    exported = stored(sh)
    await sh.ok("config", "export", str(repo.folder))
    assert (await repo.write("--check", "--exit-code", owner="")).code == 0
    assert (await repo.write("--offline")).code == 0
    await repo.apply()
    for file in repo.folder.rglob("*.json"):  # no longer the text of an export, so it is parsed
        entry = json.loads(file.read_text())
        file.write_text(json.dumps({"kind": entry.pop("Kind"), **entry}))
    await repo.assert_no_drift()

    await shuffle(sh, bodies, rng, 40)
    for key in sh.entries().keys() - exported.keys():  # as if the files had once had them
        entry = {"Kind": key[0], "Name": key[1], **with_owner(sh.body(*key), "platform")}
        await sh.api.json("PUT", "/v1/config", json=entry)
    assert (await repo.write("--check", "--exit-code")).code == 1
    await repo.apply("--yes")
    assert stored(sh) == exported


async def test_each_name_gets_a_visible_file_of_its_own(repo, sh):
    names = ["api", "API", "a b", "A b", "../up", ".hidden", "a/b", "ü" * 400, "ü" * 401, "*"]
    writes = [{"Write": {"Kind": "service-defaults", "Name": name}} for name in names[:-1]]
    await sh.api.json("PUT", "/v1/mesh/config", json={"Operations": writes})
    await sh.ok("intention", "create", "--deny", "*", "*")
    files = (await sh.row("config", "export", str(repo.folder)))["Files"]
    assert sorted(files) == sorted(map(str, repo.folder.glob("*/[!.]*.json")))
    assert len({each.lower() for each in files}) == len(names)
    assert f"{len(names)} unchanged" in (await repo.write("--check", owner="")).out


async def test_an_export_overwrites_nothing(repo, sh, tmp_path):
    repo.put("defaults")
    await repo.apply()
    await sh.write("service-defaults", "other")
    assert "is not empty" in await sh.refused("config", "export", str(repo.folder))
    (tmp_path / "new" / ".git").mkdir(parents=True)
    found = await sh.row("config", "export", str(tmp_path / "new"), "--owner", "platform")
    assert found["Files"] == [f"{tmp_path}/new/service-defaults/api.json"]
    assert "can't write" in await sh.refused("config", "export", str(repo.file("defaults")))
