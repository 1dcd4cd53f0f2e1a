"""`raftreg config write` plans its changes: values, owners, pruning, reviews and permissions."""

import json
import re

import pytest

from raftreg.core.config.owners import owner_of
from raftreg.mesh.reach.texts import rate
from raftreg_cli.config import run
from raftreg_cli.config.plan import Plan
from tests.cli.config.repository import repo  # noqa: F401
from tests.cli.mesh_shell import sh  # noqa: F401
from tests.server.access_rig import token, turn_on

# ruff: noqa: F811
KEY = "-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n"


def allowing(*names):
    return [{"Name": name, "Action": "allow"} for name in names]


def timeout(text):
    return {"Protocol": "http", "Raftreg": {"Timeouts": {"Request": text}}}


@pytest.fixture
async def written(repo):
    repo.put("defaults", **timeout("5s"))
    repo.put("defaults", "old")
    repo.put("intentions", Sources=allowing("web", "job"))
    await repo.apply()
    return repo


async def test_a_plan_shows_values_and_who_has_changed_them(written, sh):
    await sh.ok("intention", "create", "svc01", "api", "--as", "bob")
    written.put("defaults", **timeout("2000ms"))
    written.put("intentions", Sources=allowing("orders", "job", "web"))
    written.file("defaults", "old").unlink()
    before = sh.entries()
    ran = await written.write("--check")
    shown = re.sub(r"\d{4}-\S+ \S+|(?<=Plan )\w{16}", "…", ran.out).replace(
        f"{written.folder}/", ""
    )
    assert shown.splitlines() == [
        "~ service-defaults api  api.defaults.json",
        '    Raftreg.Timeouts.Request "5s" -> "2s"',
        "~ service-intentions api  api.intentions.json",
        "    - Sources[svc01] allow  (changed by bob, … UTC)",
        "    + Sources[orders] allow",
        "- service-defaults old  no longer in the files",
        "2 to change, 1 to delete. Plan ….",
        "Nothing was written.",
    ]
    assert (ran.code, sh.entries()) == (0, before)
    assert (await written.write("--check", "--exit-code")).code == 1
    await written.apply()
    assert len(set(sh.entries().values())) == 1, "one transaction"
    assert sh.sources("api").keys() == {"orders", "job", "web"}


async def test_a_message_may_end_within_a_character(written, sh):
    written.put("defaults")
    await written.apply("-m", "f\udcc3")
    assert (await sh.row("config", "history"))[0]["Message"] == "f?"


async def test_the_form_of_files_is_no_difference(written):
    written.file("defaults").unlink()
    text = 'kind = "service-defaults"\r\nname = "API"\r\nprotocol = "HTTP"\r\nexpose {}\r\n'
    text += 'raftreg { timeouts { request = "5000ms" } }\r\n'
    (written.folder / "API.HCL").write_text(text, encoding="utf-16")
    written.put("intentions", Sources=[each | {"Precedence": 3} for each in allowing("job", "web")])
    await written.assert_no_drift()


async def test_an_intention_with_an_id_is_no_difference(repo, sh):
    pair = {"SourceName": "web", "DestinationName": "api", "Action": "allow", "Meta": {"a": "b"}}
    await sh.api.json("POST", "/v1/connect/intentions", json=pair)
    repo.put("intentions", Sources=allowing("web"))
    assert (await repo.write("--check", "--exit-code", owner="")).code == 0


async def test_only_the_reviewed_plan_is_written(written, sh):
    written.put("defaults", **timeout("2s"))
    reviewed = (await written.plan())["Plan"]
    await sh.ok("intention", "create", "svc01", "api")
    code, error = await written.refusal("--plan", reviewed)
    assert (code, "not the reviewed plan" in error) == (5, True)
    await sh.ok("intention", "delete", "svc01", "api")
    await sh.write("service-defaults", "of-others")
    written.put("defaults", **timeout("3s"))
    assert (await written.refusal("--plan", reviewed))[0] == 5
    written.put("defaults", **timeout("2s"))
    await written.apply("--plan", reviewed)
    assert "nothing differs any more" in (await written.refusal("--plan", reviewed))[1]


async def test_yes_accepts_only_the_reviewed_harms(written, sh):
    await sh.ok("intention", "create", "--deny", "*", "*")
    written.put("intentions", "db", Sources=allowing("web", "job"))
    await written.apply()
    for service in "api", "db":
        written.put("intentions", service, Sources=allowing("web"))
    harmless = (await written.plan())["Plan"]
    await sh.register("api")
    one = (await written.plan())["Plan"]
    assert (await written.refusal("--plan", harmless, "--yes"))[0] == 5
    assert (await written.refusal("--plan", one))[0] == 9
    await sh.register("db")
    code, error = await written.refusal("--plan", one, "--yes")
    assert (code, "job => db would be dropped" in error) == (5, True)
    await written.apply("--plan", (await written.plan())["Plan"], "--yes")


def test_the_hash_does_not_follow_the_amount_of_calls():
    def hash_of(*harms):
        return Plan([], 0, {}, harms, harms).hash

    end = "would fail: a cause."
    whole = hash_of(f"Calls from web to api {end}")
    parts = ((12.5, rate(22)), (87.5, rate(0.1, "all routes: ")), (1, rate(1234)))
    assert hash_of(*(f"{n} % of the calls from web to api{r} {end}" for n, r in parts)) == whole
    assert hash_of(f"Calls from job to api {end}") != whole
    assert Plan([], 0, {}).is_covered_by(whole), "the harm has ended"


async def test_an_outside_service_beside_the_files_is_not_dropped_unseen(repo, sh):
    repo.put("terminating-gateway", "external", Services=[{"Name": "mail"}])
    await repo.apply()
    await sh.ok("external", "add", "pay", "http://127.0.0.1:9")
    code, error = await repo.refusal()
    assert (code, "The outside service pay would be dropped" in error) == (9, True)
    await sh.ok("external", "add", "bank", "https://localhost:9", "--as", "bob")
    ran = await repo.write("--check")
    assert (ran.code, "add that change to the files" in ran.err) == (5, True)
    assert re.search('- Services.*"bank".*changed by bob', ran.out)


async def test_a_pruned_resolver_does_not_spread_calls_unseen(written, sh):
    for version in "v1", "v2":
        await sh.register("api", version, Meta={"version": version})
    subsets = {"v1": {"Filter": "Service.Meta.version == v1"}}
    written.put("resolver", DefaultSubset="v1", Subsets=subsets)
    await written.apply()
    written.file("resolver").unlink()
    code, error = await written.refusal()
    assert (code, "1 instance would begin to get calls" in error) == (9, True)


async def test_a_writer_between_plan_and_write_is_not_overwritten_unseen(written, sh, monkeypatch):
    written.put("intentions", Sources=allowing("web"))
    reviewed, send, others = (await written.plan())["Plan"], run.send, ["svc01"]

    async def late(call, *arguments, flags, **options):
        if "dry-run" not in flags and others:
            pair = {"source": others.pop(), "destination": "api"}
            path = "/v1/connect/intentions/exact"
            await call.client.request("PUT", path, params=pair, json={"Action": "allow"})
        return await send(call, *arguments, flags=flags, **options)

    monkeypatch.setattr(run, "send", late)
    assert (await written.write("--plan", reviewed)).code == 5
    assert sh.sources("api").keys() == {"web", "job", "svc01"}
    await sh.ok("intention", "delete", "svc01", "api")
    others.append("svc01")
    assert "- Sources[svc01] allow" in (await written.apply()).out


async def test_entries_of_another_owner_stay(written, sh):
    code, error = await written.refusal(owner="shop")
    assert (code, 'belongs to "platform"' in error, "--take-over" in error) == (5, True, True)
    assert await written.refusal(owner="") == (0, "")
    written.put("defaults", **timeout("2s"), Meta={"raftreg-owner": "platform"})
    assert (await written.refusal("--yes", owner=""))[0] == 5
    written.file("defaults", "old").unlink()
    assert (await written.write("--take-over", owner="shop")).code == 0
    owners = {name: owner_of(sh.body("service-defaults", name)) for name in ("api", "old")}
    assert owners == {"api": "shop", "old": "platform"}
    assert (await written.write("--take-over", owner="")).code == 0
    assert "Meta" not in sh.body("service-defaults", "api")
    listed = (await sh.ok("config", "list")).out.splitlines()
    assert [line.split()[1:3] for line in listed[1:3]] == [["api", "-"], ["old", "platform"]]


@pytest.mark.parametrize(
    "options",
    [
        ["--prune"],
        ["--exit-code"],
        ["--owner", ""],
        ["--owner", "a b"],
        ["--plan", ""],
        ["--cluster", ""],
        ["--offline", "--check", "--exit-code"],
    ],
)
async def test_options_that_would_guard_nothing_are_refused(repo, options):
    repo.put("defaults")
    assert (await repo.refusal(*options, owner=""))[0] == 2


@pytest.mark.parametrize(
    ("name", "text", "cause"),
    [
        ("x.toml", 'Kind = "mesh"\nName = \n', "x.toml: not TOML: Invalid value (at line 2"),
        ("x.hcl", 'Kind = "mesh"\n\n<<<<<<< HEAD\n', "x.hcl: line 3"),
        ("x.json", "", "x.json is empty"),
        ("x.json", '{"Kind": "service-default", "Name": "x"}', "x.json: invalid config entry kind"),
        ("x.json", '{"Kind": "service-defaults", "Name": "x", "Protokol": "a"}', "Protokol"),
        ("x.json", '{"Kind": "service-defaults", "Name": "api"}', "api.defaults.json and "),
    ],
)
async def test_a_bad_file_is_named_and_nothing_is_written(written, name, text, cause):
    written.file("defaults", "old").unlink()
    (written.folder / name).write_text(text)
    for options in [], ["--offline"]:
        code, error = await written.refusal(*options)
        assert (code, cause in error, name in error) == (2, True, True), error


async def test_a_name_in_another_letter_case_is_the_same_entry(repo):
    repo.put("defaults", "api")
    repo.put("defaults", "API")
    assert "is in both" in (await repo.refusal())[1]


async def test_no_file_is_overlooked_and_then_pruned(written, tmp_path):
    (tmp_path / "common").mkdir()
    written.file("defaults", "old").rename(tmp_path / "common" / "old.json")
    (written.folder / "common").symlink_to("../common")
    (written.folder / "loop").symlink_to(".")
    await written.assert_no_drift()
    (tmp_path / "common").rename(tmp_path / "moved")
    assert "common is a link to nothing" in (await written.refusal())[1]
    for each in written.folder.iterdir():
        each.unlink()
    assert "holds no *.json" in (await written.refusal())[1]


async def test_only_the_named_cluster_is_written(repo, sh):
    repo.put("defaults")
    own = await sh.api.json("GET", "/v1/status/cluster")
    code, error = await repo.refusal("--cluster", "other")
    assert (code, bool(own), own in error) == (5, True, True)
    await repo.apply("--cluster", own)


async def test_offline_needs_no_cluster_and_follows_references(repo, sh):
    sh.env["RAFTREG_HTTP_ADDR"] = "127.0.0.1:1"
    repo.put("defaults", Protocol="http")
    repo.put("splitter", Splits=[{"ServiceSubset": "v1", "Weight": 100}])
    code, error = await repo.refusal("--offline")
    assert (code, "api.splitter.json" in error, "Splits[0].ServiceSubset" in error) == (2, 1, 1)
    repo.put("resolver", Subsets={"v1": {"Filter": "Service.Meta.version == v1"}})
    assert await repo.refusal("--offline") == (0, "")


async def test_too_many_changes_are_refused_before_any_write(repo, monkeypatch):
    monkeypatch.setattr(run, "OPERATIONS_MAX", 2)
    for name in "abc":
        repo.put("defaults", name)
    for options in [], ["--check"]:
        code, error = await repo.refusal(*options)
        assert (code, "3 entries differ, and one write changes at most 2" in error) == (2, True)
    await repo.sh.ok("config", "write", str(repo.file("defaults", "a")), "--owner", "platform")
    await repo.apply()


async def test_a_refusal_names_the_entries_beside_the_files(repo, sh):
    repo.put("defaults", Protocol="http")
    repo.put("resolver", ConnectTimeout="3s")
    await repo.apply()
    await sh.ok("mesh", "split", "api", "v2=10", "--subset", "v2=Service.Meta.version == v2")
    code, error = await repo.refusal("--owner", "platform", owner="")
    assert (code, "as they are: service-splitter api" in error, "--prune" in error) == (2, 1, 1)
    await repo.apply()
    assert sh.body("service-splitter", "api") is None


async def test_a_private_key_is_compared_and_never_shown(repo, sh):
    def put(key):
        repo.put("inline-certificate", Certificate="c", PrivateKey=key)

    put(KEY.format("first"))
    shown = [(await repo.write("--check", "--json")).out, (await repo.apply()).out]
    put(KEY.format("second"))
    shown += [json.dumps(await repo.plan()), (await repo.apply()).out]
    assert [("PrivateKey" in text, "BEGIN" in text) for text in shown] == [(True, False)] * 4
    put("hidden")
    assert (await repo.write("--offline")).code == 0
    assert (await repo.write("--take-over", owner="other")).code == 0
    assert sh.body("inline-certificate", "api")["PrivateKey"] == KEY.format("second")


async def test_a_plan_needs_only_read_permission(written, sh):
    written.put("defaults", **timeout("2s"))
    written.put("proxy-defaults", "global", Config={"protocol": "http"})
    reviewed = (await written.plan())["Plan"]
    await turn_on(sh.api)
    services = 'service_prefix "" { policy = "read" }'
    sh.env["RAFTREG_HTTP_TOKEN"] = await token(sh.api, f'{services} mesh = "read"')
    assert (await written.plan())["Plan"] == reviewed
    assert (await written.refusal())[0] == 3
    for rules in services, 'mesh = "read"':
        await token(sh.api, rules)
        assert (await written.refusal("--check"))[0] == 3


async def test_a_narrow_token_writes_its_entries_and_learns_no_others(repo, sh):
    await sh.write("proxy-defaults", "global", Config={"protocol": "http"})
    repo.put("resolver", Subsets={"v1": {"Filter": "Service.Meta.version == v1"}})
    await repo.apply()
    await sh.write("service-resolver", "secret", Redirect={"Service": "api", "ServiceSubset": "v1"})
    await turn_on(sh.api)
    sh.env["RAFTREG_HTTP_TOKEN"] = await token(sh.api, 'service "api" { policy = "write" }')
    repo.put("defaults", Protocol="http")
    await repo.apply()
    repo.put("resolver")
    code, error = await repo.refusal("--check")
    assert (code, "may not read" in error, "secret" in error) == (2, True, False)
