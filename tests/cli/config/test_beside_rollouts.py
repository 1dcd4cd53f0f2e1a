"""A rollout keeps its subsets and weights while files are written, and leaves nothing behind."""

import math
import re

import pytest

from raftreg.mesh.rollout.entries import stored_rollout
from tests.cli.config.repository import repo  # noqa: F401
from tests.cli.mesh_shell import sh  # noqa: F401

# ruff: noqa: F811
SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2", "v3")}
V1, V1_V2 = ({name: SUBSETS[name] for name in names} for names in (["v1"], ["v1", "v2"]))


@pytest.fixture(autouse=True)
def _only_tests_judge(monkeypatch):
    monkeypatch.setattr("raftreg.server.rollout.leader.TICK_S", math.inf)


def legs(**weights):
    return [{"ServiceSubset": name, "Weight": weight} for name, weight in weights.items()]


def shares(sh):
    splits = (sh.body("service-splitter", "api") or {}).get("Splits", ())
    return {leg["ServiceSubset"]: leg["Weight"] for leg in splits}


async def state(sh):
    """Return the state of the rollout after the leader has looked at it."""
    await sh.api.server.rollouts.tick(sh.api.term)
    return stored_rollout(sh.api.machine.state.config, "api").rollout.state.value


async def start(sh, name="v2"):
    await sh.ok("rollout", "start", "api", name, "--subset", f"{name}={SUBSETS[name]['Filter']}")


@pytest.fixture(params=["no routing", "resolver", "splitter"])
async def files(request, repo):
    """The files of `api`, with more and more of its routing."""
    repo.put("defaults", Protocol="http")
    if request.param != "no routing":
        repo.put("resolver", ConnectTimeout="3s", Subsets=V1)
    if request.param == "splitter":
        repo.put("splitter", Splits=legs(v1=100))
    await repo.apply()
    return repo


async def test_files_change_all_but_the_fields_of_a_running_rollout(files, sh):
    await start(sh)
    await files.assert_no_drift()
    files.put("resolver", ConnectTimeout="4s", Subsets=V1 | {"v3": SUBSETS["v3"]})
    reviewed = (await files.plan())["Plan"]
    await sh.ok("rollout", "promote", "api")
    split = shares(sh)
    await files.apply("--plan", reviewed)
    for path in "/a", "/b":
        files.put("router", Routes=[{"Match": {"HTTP": {"PathPrefix": path}}}])
        assert re.search(
            "= api: its rollout keeps the split: 95 % .*, 5 % v2", (await files.apply()).out
        )
        assert (await state(sh), shares(sh)) == ("judging", split)
    await sh.ok("rollout", "promote", "api")
    assert (shares(sh).keys(), shares(sh)["v2"]) == (split.keys(), 25)
    assert sh.body("service-resolver", "api")["ConnectTimeout"] == "4s"
    for kind in "router", "resolver", "splitter":
        files.file(kind).unlink(missing_ok=True)
    await files.apply()
    await sh.ok("rollout", "abort", "api")
    assert shares(sh) == {name: 0 if name == "v2" else 100 for name in split}
    await sh.ok("rollout", "delete", "api")
    assert sh.entries().keys() == {("service-defaults", "api")}


async def test_a_deleted_rollout_leaves_nothing(files, sh, tmp_path):
    before = {key: sh.body(*key) for key in sh.entries()}
    await sh.register("api", "n1", Meta={"version": "v1"})
    await sh.register("api", "n2", Meta={"version": "v2"})
    await start(sh, "v3")
    await sh.ok("rollout", "abort", "api")
    await sh.ok("rollout", "start", "api", "v2", "--subset", f"v2={SUBSETS['v2']['Filter']}")
    await sh.ok("rollout", "promote", "api", "--full")
    await files.assert_no_drift()
    found = await sh.row("config", "export", str(tmp_path / "export"))
    assert len(found["Files"]) == len(before)
    assert "v2" not in "".join(each.read_text() for each in tmp_path.glob("export/*/*"))
    refused = await sh.run("rollout", "delete", "api")
    assert (refused.code, "would begin to get calls" in refused.err) == (9, True)
    await sh.ok("rollout", "delete", "api", "--yes")
    assert {key: sh.body(*key) for key in sh.entries()} == before


async def test_new_weights_divide_the_rest_until_the_rollout_has_ended(files, sh):
    await start(sh)
    files.put("resolver", Subsets=SUBSETS)
    files.put("splitter", Splits=legs(v1=50, v3=50))
    await files.apply()
    assert (await state(sh), shares(sh)) == ("judging", {"v1": 49.5, "v3": 49.5, "v2": 1})
    await sh.ok("rollout", "promote", "api", "--full")
    files.put("splitter", Splits=legs(v1=0, v3=0, v2=100))  # the weights that it has already
    assert (
        "the files replace its rollout's split: 0 % v1, 0 % v3, 100 % v2"
        in (await files.apply()).out
    )
    assert await state(sh) == "taken over"
    assert "Failover" not in sh.body("service-resolver", "api")


async def test_files_are_adopted_during_a_rollout(repo, sh):
    repo.put("defaults", Protocol="http")
    repo.put("resolver", Subsets=V1_V2)
    assert (await repo.write(owner="")).code == 0
    await sh.ok("rollout", "start", "api", "v2")
    await repo.apply()
    assert (await state(sh), shares(sh)) == ("judging", {"v1": 99, "v2": 1})
    await sh.ok("mesh", "split", "api", "v2=50")
    assert await state(sh) == "taken over"
    await repo.apply()
    assert shares(sh) == {}


async def test_a_rollout_does_not_keep_a_service_from_being_removed(files, sh):
    await sh.register("api", "n1", Meta={"version": "v1"})
    await sh.register("api", "n2", Meta={"version": "v2"})
    await start(sh)
    await sh.ok("rollout", "abort", "api")
    for file in files.folder.iterdir():
        file.unlink()
    files.put("defaults", "other")
    code, error = await files.refusal()
    assert (code, "1 instance would begin to get calls" in error) == (9, True)
    await files.apply("--yes")
    assert sh.entries().keys() == {("service-defaults", "other")}


async def test_a_splitter_that_is_written_by_hand_takes_the_rollout_over(sh):
    await sh.write("service-defaults", "api", Protocol="http")
    await sh.write("service-resolver", "api", Subsets=V1_V2)
    await sh.write("service-splitter", "api", Splits=legs(v1=100))
    await sh.ok("rollout", "start", "api", "v2")
    await sh.write("service-splitter", "api", Splits=legs(v1=100))
    assert (await state(sh), shares(sh)) == ("taken over", {"v1": 100})


@pytest.fixture
async def versions(repo, sh):
    """Files with two subsets, each of which has an instance."""
    for name in V1_V2:
        await sh.register("api", name, Meta={"version": name})
    repo.put("defaults", Protocol="http")
    repo.put("resolver", Subsets=V1_V2)
    return repo


async def test_reviewed_weights_do_not_revive_a_version_that_was_rolled_back(versions, sh):
    versions.put("splitter", Splits=legs(v1=100, v2=0))
    await versions.apply()
    await start(sh)
    versions.put("splitter", Splits=legs(v1=50, v2=50))
    reviewed = (await versions.plan())["Plan"]
    await sh.ok("rollout", "undo", "api")
    assert (await versions.refusal("--plan", reviewed, "--yes"))[0] == 5
    code, error = await versions.refusal()
    assert (code, "1 instance would begin to get calls" in error) == (9, True)


async def test_old_weights_do_not_return_after_a_rollout_unseen(versions, sh):
    versions.put("splitter", Splits=legs(v1=100, v2=0))
    await versions.apply()
    await start(sh)
    await sh.ok("rollout", "promote", "api", "--full")
    versions.put("splitter", Splits=legs(v2=0, v1=100))
    await versions.apply()
    assert shares(sh) == {"v1": 0, "v2": 100}
    versions.put("splitter", Splits=legs(v1=90, v2=10))
    assert (await versions.refusal())[0] == 9


async def test_a_default_subset_replaces_the_split_of_an_ended_rollout(versions, sh):
    versions.file("resolver").unlink()
    await versions.apply()
    await start(sh)
    versions.put("resolver", Subsets=V1, DefaultSubset="v1")
    held = {"api": "its rollout keeps the split: 99 % others, 1 % v2"}
    assert (await versions.plan())["Rollouts"] == held
    await sh.ok("rollout", "promote", "api", "--full")
    assert (await versions.refusal())[0] == 9
    await versions.apply("--yes")
    assert (shares(sh), sh.body("service-resolver", "api")["Subsets"]) == ({}, V1)


async def test_weights_beside_a_running_rollout_are_validated_and_tried(versions, sh):
    versions.put("splitter", Splits=legs(v1=100, v2=0))
    await versions.apply()
    await start(sh)
    await sh.ok("rollout", "promote", "api", "--full")
    await start(sh, "v3")
    versions.put("splitter", Splits=legs(v1=50))
    code, error = await versions.refusal()
    assert (code, "api.splitter.json" in error, "must be 100" in error) == (2, True, True)
    versions.put("splitter", Splits=legs(v1=100))
    code, error = await versions.refusal()
    assert (code, "1 instance would cease to get calls" in error) == (9, True)
