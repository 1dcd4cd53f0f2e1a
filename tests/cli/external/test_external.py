"""`raftreg external add`, `list` and `remove`, and the commands that point to them."""

import itertools
import json
import socket
import ssl

import pytest

from raftreg.client.api import RegistryClient
from raftreg.core.access.records import Mode
from raftreg.core.config.outside_services import listed_services
from raftreg.errors import InvalidRequest, NoLeader
from raftreg.mesh import outside
from raftreg.tls.authority import new_authority
from raftreg.tls.own_certificates import HTTPS_CA
from raftreg_cli.external import plan
from tests.cli.access.test_commands import Shell
from tests.cli.mesh_shell import sh  # noqa: F401
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.support.waiting import eventually

# ruff: noqa: F811
HTTP = ("external", "add", "pay", "http://api.pay.example", "--allow", "api")
HTTPS = ("external", "add", "pay", "https://api.pay.example", "--allow", "api")
REMOVE = ("external", "remove", "pay")
DELETE = ("config", "delete", "terminating-gateway", "external")
AGENTLESS = {"external-node": "true"}


def instance(sh):
    return sh.api.machine.state.catalog.service("external-pay", "pay")


def check(sh):
    return sh.api.machine.state.catalog.check("external-pay", "service:pay")


async def loses_tls(sh, *words, **options):
    ran = await sh.run(*words, **options)
    assert (ran.code, "would lose their TLS" in ran.err) == (5, True), ran.err
    return ran.err


def linked(sh):
    return listed_services(sh.api.machine.state.config).get("pay")


@pytest.mark.parametrize(
    ("url", "target"),
    [
        ("HTTPS://API.Pay.example./", ("https", "api.pay.example", 443)),
        ("http://bücher.example:81", ("http", "xn--bcher-kva.example", 81)),
        ("tcp://[::1]:5432", ("tcp", "::1", 5432)),
    ],
)
def test_urls(url, target):
    assert plan.target_of(url) == plan.Target(*target)


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("postgres://app:SECRET@db.example:5432/shop", "password"),
        ("https://app:SEC/RET@pay.example", "password"),
        ("https://app:SECRET", "invalid host or port"),
        ("https://pay.example/SECRET", "path"),
        ("https://pay.example?key=SECRET", "query"),
        ("tcp://db.example", "needs a port"),
        ("grpc://pay.example", "needs a port"),
        ("tcp://db.example:65536", "invalid host or port"),
        ("http://db.example:0", "port 0"),
        ("db.example:5432", "must begin with tcp://"),
        ("redis://db.example:6379", "must begin with tcp://"),
        ("https://", "must begin"),
        ("https://pay\n.example", "control character"),
        ("https://*.pay.example", "does not fit"),
    ],
)
def test_wrong_urls_name_their_cause_but_no_secret(url, cause):
    with pytest.raises(InvalidRequest, match=cause) as raised:
        plan.target_of(url)
    assert "SEC" not in raised.value.message


async def test_an_https_api(sh):
    await sh.ok("intention", "create", "--deny", "*", "*")
    ran = await sh.ok("external", "add", "Pay", *HTTPS[3:])
    assert (ran.out.startswith("pay goes to https://api.pay.example. "), ran.err) == (True, "")
    row, entries = instance(sh), sh.api.machine.state.config
    assert (row.address, row.port, row.meta) == ("api.pay.example", 443, {"raftreg-tls": "true"})
    assert await sh.api.json("GET", "/v1/health/connect/pay?passing")
    assert (linked(sh)["SNI"], entries.protocol("pay")) == ("api.pay.example", "http")
    assert outside.is_listed_instance(entries, check(sh).node, check(sh).service_id)
    rows = (await sh.ok("external", "list")).out.splitlines()
    assert rows[1].split() == ["pay", "https://api.pay.example", "passing", "api", "-"]
    assert (await sh.row(*REMOVE))["Removed"]
    assert set(sh.entries()) == {("service-intentions", "*"), ("service-defaults", "pay")}
    assert "external-pay" not in sh.api.machine.state.catalog.nodes
    assert not (await sh.row(*REMOVE))["Removed"]


async def test_a_restore_keeps_the_tls_and_its_undo_command_undoes(sh, tmp_path):
    backup, protected = str(tmp_path / "http.snap"), str(tmp_path / "https.snap")
    await sh.ok(*HTTP)
    await sh.ok("snapshot", "save", backup)
    await sh.ok(*REMOVE)
    await sh.ok(*HTTPS)
    await sh.ok("snapshot", "save", protected)
    assert "would end: TLS to pay." in (await sh.ok("snapshot", "restore", backup)).out
    assert (instance(sh).port, linked(sh)["SNI"]) == (80, "api.pay.example")
    await sh.ok(*HTTPS)
    assert instance(sh).port == 443
    await sh.ok("snapshot", "restore", "--replace-entries", backup)
    undo = (await sh.ok("snapshot", "restore", protected)).out.splitlines()[-1]
    assert "SNI" in linked(sh)
    await sh.ok(*undo.split()[1:])
    assert "SNI" not in linked(sh)


async def test_other_callers_are_named(sh):
    assert "Every service may call pay" in (await sh.ok(*HTTPS[:4])).err
    await sh.ok("intention", "create", "--deny", "*", "*")
    assert "No service may call db" in (await sh.ok("external", "add", "db", "tcp://db:1")).err
    await sh.ok("external", "add", "db", "tcp://db:1", "--allow", "*")
    await sh.ok("intention", "check", "anybody", "db")
    await sh.ok("intention", "create", "--deny", "web", "pay")
    assert "web => pay denies" in await sh.refused(*HTTPS, "--allow", "web")


async def test_allow_admits_only_the_named_callers(sh):
    await sh.ok("intention", "create", "api", "*")
    await sh.ok("intention", "create", "job", "*")
    await sh.ok(*HTTPS)
    await sh.ok(*HTTPS[:4], "--allow", "web")
    for caller in ("api", "web"):
        await sh.ok("intention", "check", caller, "pay")
    for caller in ("job", "stranger"):
        assert "may not call" in await sh.refused("intention", "check", caller, "pay")
    await sh.ok("intention", "create", "--replace", "*", "pay")
    assert "allows every service" in await sh.refused(*HTTPS)


@pytest.mark.parametrize(("before", "words"), [((), HTTPS), (HTTP, HTTPS), (HTTPS, REMOVE)])
async def test_every_interruption_is_safe_and_repeating_completes(sh, monkeypatch, before, words):
    request, left = RegistryClient.request, [-1]

    async def failing(self, method, *args, **options):
        left[0] -= method == "PUT"
        if left[0] == 0 and method == "PUT":
            raise NoLeader("no leader")
        return await request(self, method, *args, **options)

    monkeypatch.setattr(RegistryClient, "request", failing)
    for writes in itertools.count(1):
        await sh.ok(*REMOVE)
        if before:
            await sh.ok(*before)
        left[0] = writes
        ran = await sh.run(*words)
        left[0] = -1
        if row := instance(sh):
            assert (linked(sh) is not None, sh.sources("pay")) == (
                True,
                {"api": "allow", "*": "deny"},
            )
            assert row.port == 80 or (linked(sh)["SNI"] and row.meta)
        await sh.ok(*words)
        if words == REMOVE:
            assert (instance(sh), linked(sh), sh.sources("pay")) == (None, None, {})
        else:
            assert (instance(sh).port, check(sh).definition["TCP"]) == (443, "api.pay.example:443")
        if ran.code == 0:
            break
    assert writes > 2


async def test_tls_ends_only_by_remove(sh):
    await sh.ok(*HTTPS)
    assert "external remove pay" in await sh.refused(*HTTP)
    assert "external remove pay" in await sh.refused("external", "add", "pay", "tcp://pay:443")
    assert "external remove pay" in await loses_tls(sh, *DELETE)
    await sh.ok(*REMOVE)
    await sh.ok("external", "add", "pay", "tcp://pay:443")
    assert sh.api.machine.state.config.protocol("pay") == "tcp"


async def test_names_in_use(sh):
    await sh.register("Pay")
    assert "instance on n1" in await sh.refused(*HTTPS)
    await sh.register("other", "external-db")
    assert "host of the cluster" in await sh.refused("external", "add", "db", "tcp://db:1")
    await sh.ok("external", "remove", "db")
    assert "external-db" in sh.api.machine.state.catalog.nodes


@pytest.mark.parametrize("meta", [AGENTLESS, None])
async def test_remove_leaves_no_instance_without_tls(sh, meta):
    await sh.ok(*HTTPS)
    await sh.register("pay", "second", meta)
    assert "another instance, on second" in await sh.refused(*REMOVE)


async def test_add_repairs_an_instance_that_was_registered_by_hand(sh):
    await sh.ok(*HTTPS)
    await sh.register("pay", "external-pay", {})
    await sh.ok(*HTTPS)
    assert outside.is_marked(sh.api.machine.state.catalog, "pay")


DIVERSIONS = pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("service-resolver", {"Failover": {"*": {"Service": "plain"}}}),
        ("service-defaults", {"Raftreg": {"Fallback": {"Steps": [{"Service": {"Service": "p"}}]}}}),
    ],
)


@DIVERSIONS
async def test_remove_wakes_no_entry_that_leads_elsewhere(sh, kind, fields):
    await sh.write("proxy-defaults", "global", Config={"protocol": "http"})
    await sh.ok(*HTTPS)
    await sh.write(kind, "pay", **fields)
    refusal = await sh.refused(*REMOVE)
    assert "may still send secrets" in refusal
    assert (kind in refusal, "service-router" in refusal) == (True, False)
    await sh.ok("config", "delete", kind, "pay")
    assert (await sh.ok(*REMOVE)).err == ""


@DIVERSIONS
async def test_writes_name_what_is_ignored_and_keep_the_tls(sh, kind, fields):
    await sh.write("proxy-defaults", "global", Config={"protocol": "http"})
    await sh.ok(*HTTPS)
    entry = json.dumps({"Kind": kind, "Name": "pay", **fields})
    assert "are ignored" in (await sh.run("config", "write", "-", stdin=entry)).err
    await sh.ok("services", "deregister", "--node", "external-pay", "pay")
    assert kind in await loses_tls(sh, *DELETE)


@pytest.mark.parametrize("name", ["external", "from-consul"])
async def test_an_instance_without_the_mark_keeps_its_tls(sh, name):
    gateway = {"Kind": "terminating-gateway", "Name": name}
    await sh.write(gateway["Kind"], name, Services=[{"Name": "Pay", "SNI": "api.pay.example"}])
    await sh.register("pay", "saas", AGENTLESS)
    assert (await sh.row("external", "list"))[0]["Name"] == "Pay"
    delete = ("config", "delete", gateway["Kind"], name, "--yes")
    await loses_tls(sh, *delete)
    for services in ([{"Name": "pay"}], [{"Name": "other", "SNI": "x"}]):
        for more in ((), ("--check",)):
            entry = json.dumps(gateway | {"Services": services})
            await loses_tls(sh, "config", "write", "-", *more, stdin=entry)
    await sh.write(gateway["Kind"], "next", Services=[{"Name": "pay", "SNI": "new.example"}])
    await sh.ok(*delete)
    assert linked(sh)["SNI"] == "new.example"
    await sh.ok("services", "deregister", "--node", "saas", "pay")
    await sh.ok("config", "delete", gateway["Kind"], "next")


async def test_the_scheme_decides_protocol_and_tls(sh):
    for url in ("tcp://pay:1", "grpc://pay:1", "http://pay", "grpcs://pay", "https://pay"):
        await sh.ok("external", "add", "pay", url)
        assert (await sh.row("external", "list"))[0]["URLs"] == [url]
    await sh.ok("external", "add", "pay", "grpcs://pay", "--trust", "/absent.pem")
    assert (sh.body("service-defaults", "pay"), instance(sh).port) == ({"Protocol": "grpc"}, 443)
    assert outside.is_marked(sh.api.machine.state.catalog, "pay")
    assert "external remove pay" in await sh.refused("external", "add", "pay", "grpc://pay:1")


async def test_options_keep_their_values_while_the_url_is_the_same(sh, tmp_path):
    url, file = "https://api.pay.example/health", str(tmp_path / "absent.pem")
    ran = await sh.ok(*HTTPS, "--trust", file, "--check-http", url)
    assert "absent.pem can't be read on this host" in ran.err
    first = check(sh)
    await sh.ok(*HTTPS, "--allow", "web")
    assert (linked(sh)["CAFile"], check(sh), first.definition["HTTP"]) == (file, first, url)
    await sh.ok(*HTTPS, "--no-check")
    await sh.ok(*HTTPS)
    assert (await sh.row("external", "list"))[0]["Status"] == "unchecked"
    moved = await sh.ok("external", "add", "pay", "https://new.pay.example")
    assert "no longer by" in moved.err
    assert linked(sh) == {"Name": "pay", "SNI": "new.pay.example"}
    assert check(sh).definition["TCP"] == "new.pay.example:443"


async def test_trusted_files(sh, tmp_path):
    pem = new_authority()[HTTPS_CA].decode()
    file = tmp_path / "ca.pem"
    trust = (*HTTPS, "--trust", str(file))
    for content in (b"", b"text", ssl.PEM_cert_to_DER_cert(pem)):
        file.write_bytes(content)
        assert "can't use the CA certificate" in await sh.refused(*trust)
    assert "absolute path" in await sh.refused(*HTTPS, "--trust", "ca.pem")
    assert "not a regular file" in await sh.refused(*HTTPS, "--trust", str(tmp_path))
    assert "needs an https" in await sh.refused(*HTTP, "--trust", str(file))
    for encoding in ("ascii", "utf-8-sig", "utf-16"):
        file.write_bytes(pem.replace("\n", "\r\n").encode(encoding))
        assert "ca.pem" not in (await sh.ok(*trust)).err


async def test_missing_permissions_are_found_before_the_first_write(sh):
    await turn_on(sh.api)
    rules = {
        "mesh": 'mesh = "write"',
        "node": 'node_prefix "" { policy = "write" }',
        "service": 'service_prefix "" { policy = "write" intentions = "write" }',
    }
    reads = 'service_prefix "" { policy = "read" intentions = "read" }'
    tokens = {}
    for lack in (*rules, ""):
        own = rules | {lack: reads if lack == "service" else ""}
        tokens[lack] = await token(sh.api, "\n".join(own.values()), f"without-{lack}")
    for words in (HTTPS, REMOVE):
        for lack in rules:
            sh.env["CONSUL_HTTP_TOKEN"] = tokens[lack]
            assert f"{lack}:write" in await sh.refused(*words)
        sh.env["CONSUL_HTTP_TOKEN"] = tokens[""]
        await sh.ok(*words)
    await sh.api.json("PUT", "/v1/acl/mode", json={"Mode": Mode.AUDIT.value}, **by(MANAGEMENT))
    sh.env["CONSUL_HTTP_TOKEN"] = tokens["node"]
    await sh.ok(*HTTPS)


async def test_other_commands_point_here(sh):
    await sh.ok("external", "add", "db", "tcp://db:1")
    advice = "`raftreg external remove db`"
    assert advice in await sh.refused("forget", "external-db")
    assert advice in (await sh.ok("services", "deregister", "--node", "external-db", "db")).out


async def test_the_status_follows_the_service(dev, tmp_path):
    shell = Shell(dev.http, tmp_path)

    async def status():
        return (await shell.row("external", "list"))[0]["Status"]

    async def is_critical():
        return await status() == "critical"

    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        add = ("external", "add", "db", f"tcp://127.0.0.1:{dead.getsockname()[1]}")
        await shell.row(*add)
        await eventually(is_critical)
        await shell.row(*add)
        assert await status() == "critical"
    assert "external remove db" in (await shell.run("services", "deregister", "db")).err
