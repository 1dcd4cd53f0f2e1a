"""`raftreg edge add`, `list` and `remove`."""

import json

import pytest

from raftreg.errors import InvalidRequest
from raftreg.mesh.edge import listeners_of
from raftreg_cli.config import editing
from raftreg_cli.edge import plan
from tests.cli.mesh_shell import sh  # noqa: F401
from tests.server.mesh.test_reach import sidecar

# ruff: noqa: F811
GATEWAY = "ingress-gateway"
ADD = ("edge", "add", "shop.example.com", "web")
REMOVE = ("edge", "remove", "shop.example.com")


def hosts(sh):
    return {each.port: each.hosts for each in listeners_of(sh.body(GATEWAY, "edge") or {})}


def listener(*services, **fields):
    return {"Port": 8480, "Protocol": "http", "Services": list(services), **fields}


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("Shop.Example.COM.", "shop.example.com"),
        ("*.Example.com", "*.example.com"),
        ("*", "*"),
        ("Bücher.example.", "xn--bcher-kva.example"),
        ("*.straße.de", "*.xn--strae-oqa.de"),
    ],
)
def test_hosts_are_stored_as_browsers_send_them(text, host):
    assert plan.host_of(text) == host


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("https://shop.example.com", "not a URL"),
        ("shop.example.com:443", "no port"),
        ("shop.example.com/api", "no path"),
        ("shop example.com", "' ' does not fit"),
        ("a.example,b.example", "',' does not fit"),
        ("shop.example\n", "does not fit"),
        ("bü cher.example", "name"),
        ("shop*.example.com", "wildcard"),
        ("*.*.example.com", "wildcard"),
        ("*.", "empty"),
        ("", "empty"),
        ("a..example", "empty"),
        ("-a.example", "'-'"),
        ("a" * 64 + ".example", "63 bytes"),
        ("abc." * 64 + "example", "253"),
    ],
)
def test_wrong_hosts_name_their_cause(text, cause):
    with pytest.raises(InvalidRequest, match=cause):
        plan.host_of(text)


async def test_one_write_has_site_protocol_and_intention(sh):
    await sh.register("web")
    ran = await sh.ok(*ADD)
    assert ran.out == (
        "shop.example.com goes to web. Set the protocol of web to http. "
        "Created the intention edge => web.\n"
    )
    assert ran.err.count("Warning") == ran.err.count("enable --now raftreg-edge") == 1
    state = sh.api.machine.state
    assert list(sh.entries().values()) == [state.index] * 3
    assert (hosts(sh), sh.sources("web")) == ({8480: {ADD[2]: "web"}}, {"edge": "allow"})
    index = state.index
    await sh.ok("edge", "add", "SHOP.example.com.", "WEB")
    assert state.index == index


async def test_the_list_shows_where_edges_run(sh):
    await sh.register("web")
    await sh.ok(*ADD)
    assert "not running" in (await sh.ok("edge", "list")).out
    await sh.register("edge", "front", Kind=GATEWAY)
    assert (await sh.ok(*ADD)).err == ""
    rows = (await sh.ok("edge", "list")).out.splitlines()
    assert rows[1].split() == ["shop.example.com", "web", "8480", "edge", "front"]
    assert (await sh.row("edge", "list"))[0]["RunningOn"] == ["front"]


async def test_other_fields_and_default_hosts_stay(sh):
    await sh.write("service-defaults", "web", Protocol="http")
    web = {"Name": "web", "Meta": {"owner": "a"}}
    await sh.write(GATEWAY, "edge", Listeners=[listener(web)], Meta={"team": "a"})
    await sh.ok(*ADD)
    assert hosts(sh) == {8480: {"web.ingress.*": "web", ADD[2]: "web"}}
    await sh.ok(*REMOVE)
    entry = sh.body(GATEWAY, "edge")
    assert entry["Listeners"] == [listener(web | {"Hosts": ["web.ingress.*"]})]
    assert entry["Meta"]["team"] == "a"
    await sh.ok("edge", "remove", "web.ingress.*")
    assert hosts(sh) == {}


async def test_a_write_between_read_and_write_is_not_lost(sh, monkeypatch):
    send, others = editing.send, iter(["a", "b"])

    async def late(call, operations, headers):
        if other := next(others, None):
            theirs = json.loads(json.dumps(operations).replace("shop.example.com", other))
            await send(call, theirs, headers)
        return await send(call, operations, headers)

    monkeypatch.setattr(editing, "send", late)
    await sh.ok(*ADD)
    assert hosts(sh) == {8480: dict.fromkeys(["a", "b", ADD[2]], "web")}


async def test_a_host_moves_only_on_request(sh):
    await sh.register("web")
    ran = await sh.ok("edge", "add", ADD[2], "wbe")
    assert "No instance of wbe is registered. If you meant web" in ran.err
    assert "goes to wbe: use --replace" in await sh.refused(*ADD)
    await sh.ok(*ADD, "--replace")
    assert (hosts(sh), sh.sources("wbe")) == ({8480: {ADD[2]: "web"}}, {})


@pytest.mark.parametrize("destination", ["web", "*"])
async def test_a_deny_that_names_the_edge_stays(sh, destination):
    await sh.ok("intention", "create", "--deny", "Edge", destination)
    assert f"Edge => {destination} denies" in await sh.refused(*ADD)


@pytest.mark.parametrize("destination", ["web", "*"])
async def test_a_deny_for_all_gets_an_exception(sh, destination):
    await sh.ok("intention", "create", "--deny", "*", destination)
    await sh.ok(*ADD)
    await sh.ok("intention", "check", "edge", "web")
    await sh.ok(*REMOVE)
    assert sh.sources(destination) == {"*": "deny"}


async def test_rules_for_requests_of_all_callers_stay_in_force(sh):
    await sh.write("service-defaults", "web", Protocol="http")
    rule = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
    await sh.write("service-intentions", "web", Sources=[{"Name": "*", "Permissions": [rule]}])
    assert "* => web decides which requests" in (await sh.ok(*ADD)).err
    assert sh.sources("web") == {"*": None}


async def test_ids_of_intentions_are_not_lost(sh):
    body = {"SourceName": "cron", "DestinationName": "web", "Action": "allow"}
    created = await sh.api.json("POST", "/v1/connect/intentions", json=body)
    assert "raftreg intention create edge web" in await sh.refused(*ADD)
    await sh.ok("intention", "create", "edge", "web")
    await sh.ok(*ADD)
    await sh.api.json("GET", f"/v1/connect/intentions/{created['ID']}")


async def test_another_protocol_stays(sh):
    await sh.write("service-defaults", "db", Protocol="tcp")
    assert "use --tcp" in await sh.refused("edge", "add", "a.example", "db")
    caller = sidecar("cron", "web")
    await sh.register(caller.pop("Service"), **caller)
    assert "called by TCP from cron" in await sh.refused(*ADD)
    await sh.write("proxy-defaults", "global", Config={"protocol": "grpc"})
    assert "grpc from proxy-defaults" in await sh.refused("edge", "add", "a.example", "api")
    await sh.write("proxy-defaults", "global", Config={"protocol": "http"})
    await sh.ok(*ADD)


async def test_listeners_that_would_not_serve_are_refused(sh, monkeypatch):
    assert "admin port" in await sh.refused(*ADD, "--port", "8481")
    assert "one service" in await sh.refused("edge", "add", "a.example", "*")
    await sh.ok("edge", "add", "--tcp", "--port", "1883", "broker")
    assert "is for tcp" in await sh.refused(*ADD, "--port", "1883")
    await sh.write(GATEWAY, "old", TLS={"Enabled": True})
    assert "stays closed: it has TLS" in await sh.refused(*ADD, "--name", "old")
    monkeypatch.setattr(plan, "UPSTREAMS_MAX", 1)
    assert "at most 1 services" in await sh.refused(*ADD)


async def test_a_tcp_listener(sh):
    tcp = ("--tcp", "--port", "1883")
    await sh.ok("edge", "add", *tcp, "broker")
    assert "goes to broker" in await sh.refused("edge", "add", *tcp, "other")
    await sh.ok("edge", "add", *tcp, "other", "--replace")
    assert hosts(sh) == {1883: {"*": "other"}}
    await sh.ok("edge", "remove", *tcp)
    assert not sh.entries()


async def test_an_intention_ends_with_the_last_site_that_needs_it(sh):
    await sh.ok(*ADD)
    await sh.ok("edge", "add", "www.example.com", "web", "--port", "8490")
    await sh.ok(*REMOVE)
    assert (hosts(sh), sh.sources("web")) == ({8490: {"www.example.com": "web"}}, {"edge": "allow"})
    assert (await sh.row("edge", "remove", "WWW.example.com"))["Removed"]
    assert list(sh.entries()) == [("service-defaults", "web")]
    assert not (await sh.row(*REMOVE))["Removed"]


async def test_an_intention_of_an_operator_stays(sh):
    await sh.ok("intention", "create", "edge", "web")
    await sh.ok(*ADD)
    await sh.ok(*REMOVE)
    assert sh.sources("web") == {"edge": "allow"}


async def test_routes_to_other_services(sh):
    await sh.ok("intention", "create", "--deny", "*", "*")
    await sh.write("proxy-defaults", "global", Config={"protocol": "http"})
    route = {"Match": {"HTTP": {"PathPrefix": "/api"}}, "Destination": {"Service": "api"}}
    await sh.write("service-router", "web", Routes=[route])
    assert "lead to api, which edge may not call" in (await sh.ok(*ADD)).err
    await sh.ok("edge", "add", "api.example.com", "api")
    await sh.ok("edge", "remove", "api.example.com")
    assert sh.sources("api") == {"edge": "allow"}


async def test_a_missing_service_is_named_once_beside_a_running_edge(sh):
    await sh.register("edge", "front", Kind=GATEWAY)
    assert (await sh.ok(*ADD)).err.lower().count("no instance of web") == 1


async def test_remove_does_not_pass_for_done_while_the_site_is_online(sh):
    await sh.ok("edge", "add", "w.example.com", "web")
    await sh.ok("edge", "add", "*.example.com", "blog")
    assert "not a URL" in await sh.refused("edge", "remove", "https://w.example.com")
    assert "goes to blog" in (await sh.ok("edge", "remove", "w.example.com")).err


@pytest.mark.parametrize(
    ("port", "owner"),
    [(8080, "web"), (8480, "db"), (21_000, "api"), (9401, "api"), (443, ""), (8490, "")],
)
async def test_add_warns_of_the_port_of_a_service(sh, port, owner):
    await sh.register("web", Port=8080)
    await sh.register("db", Port=8480)
    upstreams = [{"DestinationName": "pay", "LocalBindPort": 9401}]
    proxy = {"DestinationServiceName": "api", "Upstreams": upstreams}
    await sh.register("api-sidecar-proxy", Kind="connect-proxy", Port=21_000, Proxy=proxy)
    await sh.register("pay", "external-pay", {"external-node": "true"}, Port=443)
    await sh.register("edge", Kind=GATEWAY, Port=8490)
    ran = await sh.ok("edge", "add", "w.example.com", "web", "--port", str(port))
    assert (f"Port {port} belongs to {owner}" in ran.err) is bool(owner)
