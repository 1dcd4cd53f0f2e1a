"""A write that would cut calls off is refused. Once accepted, the remedy of `status` works."""

import json
import re
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from raftreg.client.api import RegistryClient
from raftreg.errors import NoLeader
from raftreg.mesh.stats.report import MeshReport
from raftreg.mesh.stats.traffic import Traffic
from raftreg.mesh.types import Outcome
from tests.cli.mesh_shell import sh  # noqa: F401
from tests.server.mesh.test_reach import EMPTY_SUBSET, STRICT, sidecar

# ruff: noqa: F811
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}


@pytest.fixture(scope="module", autouse=True)
def services(dev):
    for service in (
        {"Service": "db", "Port": 5432},
        {"Service": "api", "Port": 80, "Meta": {"version": "1"}},
        sidecar("api"),
        sidecar("web", "api", "db"),
    ):
        body = json.dumps({"Node": "n1", "Address": "127.0.0.1", "Service": service}).encode()
        url = f"http://{dev.http}/v1/catalog/register"
        urllib.request.urlopen(urllib.request.Request(url, body, method="PUT")).close()


@pytest.fixture
def mend(dev, raftreg_here):
    def run(text, *, goes_back=False):
        status = raftreg_here("status")
        assert (status.code != 0, text in status.out) == (True, True), status.out
        rest = status.out.partition(text)[2].partition("To go back: " if goes_back else "\n")
        remedy = re.findall("`([^`]+)`", rest[2].splitlines()[0] if goes_back else rest[0])[-1]
        env = dev.environment() | {"PATH": str(Path(sys.executable).parent)}
        done = subprocess.run(["/bin/sh", "-c", remedy], env=env, capture_output=True, check=False)
        assert (done.returncode, done.stderr) == (0, b"")
        assert "Calls from" not in raftreg_here("status").out

    return run


@pytest.mark.parametrize(
    ("entry", "service", "cause"),
    [
        (EMPTY_SUBSET, "api", "subset v1 of api is empty, as no instance matches its filter"),
        (STRICT, "db", "no instance of db has a sidecar, and its MutualTLSMode is strict"),
    ],
)
def test_an_entry(raftreg_here, mend, entry, service, cause):
    stdin = json.dumps(entry).encode()
    tried = raftreg_here("config", "write", "-", "--check", "--json", stdin=stdin)
    assert (tried.code, tried.json()["Written"], len(tried.json()["Harms"])) == (0, False, 1)
    assert tried.err.startswith(f"Warning: Calls from web to {service} would fail: {cause}")
    refused = raftreg_here("config", "write", "-", stdin=stdin)
    assert (refused.code, refused.out, cause in refused.err) == (9, "", True)
    assert "Calls from" not in raftreg_here("status").out
    ran = raftreg_here("config", "write", "-", "--yes", stdin=stdin)
    assert (ran.code, ran.err.count("\n"), cause in ran.err) == (0, 1, True)
    again = json.dumps(entry | {"Meta": {"a": "b"}}).encode()
    assert "\n! " not in raftreg_here("config", "write", "-", "--check", stdin=again).out
    mend(cause, goes_back=entry is EMPTY_SUBSET)


def test_intentions_and_their_entry(raftreg_here, mend):
    cut, entry = (
        "Calls from web to api would fail: an intention denies",
        ("service-intentions", "api"),
    )
    assert raftreg_here("intention", "create", "--deny", "stranger", "api").err == ""
    revision = raftreg_here("config", "read", *entry).json()["ModifyIndex"]
    raftreg_here("intention", "create", "web", "db")
    assert cut in raftreg_here("intention", "create", "--deny", "*", "*").err
    mend(cut.replace("would ", ""))
    for command in (
        ("intention", "delete", "web", "api"),
        ("config", "delete", *entry),
        ("config", "restore", *entry, str(revision)),
    ):
        assert raftreg_here(*command).code == 9
        ran = raftreg_here(*command, "--yes")
        assert (ran.code, cut in ran.err) == (0, True)
        assert raftreg_here("intention", "create", "web", "api").err == ""


def test_nothing_is_written_while_the_trial_fails(raftreg_here, monkeypatch):
    send = RegistryClient.request

    async def request(self, method, path, **options):
        if "dry-run" in (options.get("params") or {}):
            raise NoLeader
        return await send(self, method, path, **options)

    monkeypatch.setattr(RegistryClient, "request", request)
    stdin = b'{"Kind": "service-defaults", "Name": "untried"}'
    assert raftreg_here("config", "write", "-", stdin=stdin).code == 6
    assert raftreg_here("config", "read", "service-defaults", "untried").code == 4


def subset(name, version=None):
    return f"--subset={name}=Service.Meta.version == {version or name}"


def allowing(*names, service="api"):
    sources = [{"Name": name, "Action": "allow"} for name in names]
    return {"Kind": "service-intentions", "Name": service, "Sources": sources}


async def write(sh, entry, *options):
    return await sh.run("config", "write", "-", *options, stdin=json.dumps(entry))


async def declare(sh, caller, *upstreams):
    row = sidecar(caller, *upstreams)
    await sh.register(row.pop("Service"), **row)


@pytest.fixture
async def shop(sh):
    """An edge calls web, which calls api and db. Only web may call every service."""
    await write(sh, [HTTP, allowing("web")])
    await sh.ok("intention", "create", "--deny", "*", "*")
    for name in ("web", "api"):
        await sh.register(name, Meta={"version": "v1"})
    await sh.ok("external", "add", "db", "http://db.example:80")
    await sh.ok("intention", "create", "web", "*")
    await declare(sh, "web", "api", "db")
    await sh.register("edge", Kind="ingress-gateway")
    await sh.ok("edge", "add", "shop.example.com", "web")
    return sh


@pytest.mark.parametrize(
    ("words", "harm"),
    [
        (("mesh", "split", "api", "v2=100", subset("v2", "v22")), "Calls from web to api"),
        (("mesh", "split", "api", "v2=1", subset("v2")), "1 % of the calls from web to api"),
        (("intention", "delete", "edge", "web"), "Calls from edge to web"),
        (("config", "delete", "service-intentions", "WEB"), "Calls from edge to web"),
        (("config", "delete", "ingress-gateway", "edge"), "The site shop.example.com:8480"),
        (("edge", "add", "shop.example.com", "wbe", "--replace"), "Calls from edge to wbe"),
        (("external", "add", "db", "http://db.example:80", "--allow=job"), "Calls from web to db"),
    ],
)
async def test_a_command_refuses_to_cut_calls_off(shop, words, harm):
    before = shop.entries()
    ran = await shop.run(*words)
    assert (ran.code, ran.out, shop.entries()) == (9, "", before)
    assert ran.err.startswith(f"Error: {harm}")
    assert harm in (await shop.ok(*words, "--yes")).err
    assert shop.entries() != before


@pytest.mark.parametrize(
    "words",
    [
        ("mesh", "split", "api", "v2=0", subset("v2")),
        ("mesh", "split", "api", "v1=100", subset("v1")),
        ("rollout", "start", "api", "v2", subset("v2")),
        ("intention", "create", "--deny", "web", "db"),
        ("intention", "delete", "web", "api"),  # `web => *` remains
        ("edge", "add", "new.example.com", "not-yet-deployed"),
        ("edge", "add", "shop.example.com", "api", "--replace"),
        ("edge", "remove", "shop.example.com"),
        ("external", "add", "db", "https://other.example", "--allow=web"),
        ("external", "remove", "db"),
    ],
)
async def test_a_correct_script_is_not_refused(shop, words):
    traffic = Traffic()
    traffic.count("edge", "web", "", Outcome(status=200, duration_s=0.1))
    report = MeshReport(reporter="r", traffic=traffic.report(1, 2.0))
    await shop.api.server.mesh.records.report(report.encode(), "n1")
    before = shop.entries()
    ran = await shop.ok(*words)
    assert ("would fail" in ran.err) == ("--deny" in words or "not-yet-deployed" in words)
    assert shop.entries() != before


@pytest.mark.parametrize(
    "words", ["mesh rollback", "config restore", "rollout undo", "rollout abort"]
)
async def test_a_former_routing_is_not_restored_without_its_instances(shop, words):
    await shop.register("api", "n2", Meta={"version": "v2"})
    first = (await shop.row("mesh", "split", "api", "v2=50", subset("v2")))["Revision"]
    if words.startswith("rollout"):
        await shop.ok("rollout", "start", "api", "v2")
    else:
        await shop.ok("mesh", "split", "api", "v2=100")
    await shop.register("api", Meta={"version": "v2"})
    more = {"mesh": "api", "config": f"service-splitter api {first}"}.get(
        words.split()[0], f"api --to-revision {first}"
    )
    before, line = shop.entries(), f"{words} {more}".split()
    ran = await shop.run(*line)
    assert (ran.code, "50 % of the calls from web" in ran.err, shop.entries()) == (9, True, before)
    await shop.register("api", Meta={"version": "v1"})
    await shop.ok(*line)


@pytest.mark.parametrize("first", ["", "caller", "instance"])
async def test_a_first_deployment_writes_its_entries_in_any_order(sh, first):
    if first == "caller":
        await declare(sh, "web", "api", "v1.api")
    elif first == "instance":
        await sh.register("api")
    for entry in (HTTP | STRICT, EMPTY_SUBSET, allowing("web")):
        assert (await write(sh, entry)).code == 0
    await sh.ok("intention", "create", "--deny", "*", "*")
    await sh.ok("mesh", "split", "api", "v2=10", subset("v2"))


async def test_a_split_that_fails_fewer_calls_is_no_harm(shop):
    await shop.ok("mesh", "split", "api", "v2=50", subset("v2"), "--yes")
    ran = await shop.ok("mesh", "split", "api", "v2=0", "v3=10", subset("v3"))
    assert ran.err.startswith("Warning: 10 % of the calls from web")
    assert (await shop.run("mesh", "split", "api", "v3=20")).code == 9


@pytest.mark.parametrize(("check", "code"), [("starting", 9), ("serfHealth", 0)])
async def test_a_sidecar_calls_before_it_is_healthy_but_not_from_a_dead_host(sh, check, code):
    await sh.register("db")
    failing = {"CheckID": check, "Name": check, "Status": "critical"}
    body = {"Node": "n2", "Address": "127.0.0.1", "Service": sidecar("api", "db"), "Check": failing}
    await sh.api.json("PUT", "/v1/catalog/register", json=body)
    assert (await write(sh, STRICT)).code == code


async def test_a_file_does_not_drop_a_source_that_is_then_denied(sh):
    async def drop():
        assert (await write(sh, allowing("web", "nightly"))).code == 0
        return await write(sh, allowing("web", service="API"))

    await sh.ok("intention", "create", "--deny", "*", "*")
    assert (await drop()).code == 0, "api has no instance"
    await sh.register("api")
    ran = await drop()
    assert (ran.code, "nightly => api would be dropped" in ran.err) == (9, True)
    assert "nightly => api" in (await write(sh, allowing("web"), "--check")).out
    await sh.ok("intention", "delete", "nightly", "api")
    await sh.ok("intention", "delete", "*", "*")
    assert (await drop()).code == 0, "no intention denies it"


async def test_a_subset_that_callers_name_is_not_deleted(sh):
    await sh.register("api", Meta={"version": "v1"})
    await write(sh, EMPTY_SUBSET)
    await declare(sh, "web", "v1.api")
    assert (await sh.run("config", "delete", "service-resolver", "api")).code == 9


async def test_an_intention_says_whether_it_was_replaced(sh):
    for said in ("Created", "Replaced"):
        ran = await sh.ok("intention", "create", "--replace", "web", "api")
        assert ran.out == f"{said}: web => api (allow)\n"
