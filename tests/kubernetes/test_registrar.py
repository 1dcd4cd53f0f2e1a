"""`raftreg kubernetes run` between a real control plane and a real registry."""

import asyncio
import json
import signal
from contextlib import closing

import pytest

from raftreg.client.cluster import kv_op
from raftreg.errors import LockLost
from raftreg.model import CLUSTER_META
from raftreg_cli.kubernetes.exporter import Exporter
from raftreg_cli.kubernetes.writer import Writer
from raftreg_cli.mistakes import MistakeLog
from tests.cli.kubernetes import objects
from tests.e2e.addresses import AddressBlock
from tests.e2e.api import open_api
from tests.e2e.cluster import Cluster
from tests.kubernetes.registrars import (
    NODE_ADDRESS,
    SYNC,
    Site,
    logged,
    prepare,
    start_registry,
    until_logged,
)
from tests.support.waiting import eventually, until

CONSUL = "consul.hashicorp.com/service-"
ONE, TWO = {"10.1.0.1:8080": "passing"}, {"10.1.0.2:8080": "passing"}
_FILTERED = 'node "{}-10.2.0.1" {{ policy = "deny" }}'


@pytest.fixture(scope="module")
def registry(tmp_path_factory):
    directory = tmp_path_factory.mktemp("registry")
    with closing(AddressBlock()) as block:
        cluster = Cluster(block, directory, servers=1, agents=0)
        start_registry(cluster, directory)
        yield cluster
        cluster.kill()


@pytest.fixture(scope="session")
def account(control_plane):
    return asyncio.run(prepare(control_plane))


@pytest.fixture
async def site(control_plane, registry, namespace, account, tmp_path):
    site = Site(control_plane, registry, namespace, account, tmp_path)
    async with site.admin:
        registry.start()
        await site.shell.until("raftreg acl policy list")
        yield site
    for program in site.programs.started:
        program.kill()
        assert "Traceback" not in program.text()


async def _both_ways(site, *flags):
    """Start a registrar that exports `web` with one pod, and imports `db` with one instance."""
    await site.permit()
    registrar = site.start(*flags)
    await site.service("web")
    await site.pod("web-1", "10.1.0.1")
    await site.service("db", {"raftreg/import": f"db-{site.name}"}, selector=None)
    await site.register("db", "10.2.0.1", 5432)
    await site.until_exported("web", ONE)
    await site.until_imported("db", {"10.2.0.1:5432": True})
    return registrar


async def _versions(site):
    """Return what changes with any write of an exported instance or an imported slice."""
    response = await site.admin.request("GET", f"/v1/health/service/web-{site.name}")
    return response.index, [each["metadata"]["resourceVersion"] for each in await site.slices("db")]


@pytest.mark.short
async def test_pods_are_found_while_they_are_ready(site):
    registrar = site.start()
    await until_logged(registrar, "ACL not found")
    await site.permit()
    name = f"web-{site.name}"
    await site.service("web", {SYNC: "true", f"{CONSUL}tags": "v1", f"{CONSUL}meta-team": "shop"})
    await site.service("hidden", {}, selector={"app": "web"})
    await site.pod("web-1", "10.1.0.1")
    await site.pod("web-2", "10.1.0.2", port=9090)
    await site.until_exported("web", {**ONE, "10.1.0.2:9090": "passing"})
    assert await site.exported("hidden") == {}

    await site.set_ready("web-2", is_ready=False)
    await site.until_exported("web", {**ONE, "10.1.0.2:9090": "critical"})
    assert "10.1.0.1:8080" in await site.shell.run(f"raftreg lookup {name}")
    async with open_api() as api:
        assert await api.addresses(site.server, f"v1.{name}") == {"10.1.0.1"}
        answer = await api.dns(site.server, f"{name}.service.consul", "SRV")
    ((record,),), (target, *_) = answer.answer, answer.additional
    assert (record.port, record.target, target[0].address) == (8080, target.name, "10.1.0.1")

    await site.delete("pods", "web-2")
    await site.until_exported("web", ONE)
    await site.annotate("web", {SYNC: None})
    await site.until_exported("web", {})


async def test_each_type_of_service_has_its_addresses(site):
    await site.permit()
    site.start("--all")
    await site.pod("web-1", "10.1.0.1")
    web = {"selector": {"app": "web"}}
    await site.service("bare", {}, clusterIP="None", ports=None, **web)
    made = await site.service("nodes", {}, type="NodePort", **web)
    await site.service("front", {}, type="LoadBalancer", **web)
    status = {"status": {"loadBalancer": {"ingress": [{"hostname": "front.example"}]}}}
    await site.plane.request("PATCH", site.path("services", "front/status"), status)
    on_node = f"{NODE_ADDRESS}:{made['spec']['ports'][0]['nodePort']}"
    wanted = {"bare": "10.1.0.1:0", "nodes": on_node, "front": "front.example:80"}
    for service, address in wanted.items():
        await site.until_exported(service, {address: "passing"})
    await site.delete("pods", "web-1", grace_s=30)
    for service, address in wanted.items():
        await site.until_exported(service, {address: "critical"})


async def test_mistakes_are_logged_once_and_stop_nothing_else(site):
    await site.permit(f'service "denied-{site.name}" {{ policy = "read" }}')
    check = {"CheckID": "serfHealth", "Name": "lease", "Status": "passing"}
    await site.admin.catalog.register({"Node": site.name, "Address": "10.1.0.9", "Check": check})
    await site.pod("web-1", "10.1.0.1")
    await site.pod("meshed-1", "10.1.0.9")
    web = {"selector": {"app": "web"}}
    await site.service("denied", **web)
    await site.service("servers", {SYNC: "true", f"{CONSUL}name": "Consul"}, **web)
    await site.service("meshed")
    await site.service("web")
    registrar = site.start()
    await site.until_exported("web", ONE)
    await until_logged(registrar, "have agents")
    await until_logged(registrar, "registry refuses")

    await site.annotate("web", {f"{CONSUL}port": "htp"})
    await until_logged(registrar, "htp")
    await site.set_ready("web-1", is_ready=False)
    await site.until_exported("web", {"10.1.0.1:8080": "critical"})
    await site.delete("pods", "web-1")
    await site.until_exported("web", {})
    found = [line["object"].rpartition("/")[2] for line in logged(registrar, "mistake_found")]
    assert sorted(found) == ["denied", "meshed", "servers", "web"]
    await site.admin.catalog.deregister(site.name)


async def test_an_import_follows_the_registry_but_no_filtered_answer(site):
    registrar = await _both_ways(site)
    await site.register("db", "10.2.0.2", 5433, "critical")
    await site.register("db", "2001:db8::1", 5432)
    await site.register("db", "127.0.0.1", 5432)
    wanted = {"10.2.0.1:5432": True, "10.2.0.2:5433": False}
    await site.until_imported("db", wanted)
    await until_logged(registrar, "'127.0.0.1' is left out")
    await until_logged(registrar, "IPv6 instances are left out")

    await site.delete("endpointslices", "db.raftreg-ipv4-5433-0")
    await site.until_imported("db", wanted)
    await site.admin.catalog.deregister(f"{site.name}-10.2.0.2")
    del wanted["10.2.0.2:5433"]
    await site.until_imported("db", wanted)

    await site.permit(_FILTERED.format(site.name))
    await site.register("db", "10.2.0.3", 5432)
    await until_logged(registrar, "may not read")
    await site.until_imported("db", wanted)
    registrar.kill()
    await site.delete("services", "db")
    await site.until_imported("db", {})


async def test_a_restart_writes_nothing_and_forget_removes_everything(site):
    first = await _both_ways(site)
    refused = await site.shell.attempt(f"raftreg forget {site.node}")
    assert (refused.code, "stop it first" in refused.errors) == (5, True)
    before = await _versions(site)
    first.stop()
    assert (first.code, await site.holder()) == (0, None)

    await site.admin.kv.put(f"raftreg/kubernetes/compared/{site.node}", "100")
    assert (
        f"registrar of {site.node} has not" in (await site.shell.attempt("raftreg status")).output
    )
    second = site.start()

    async def has_compared():
        shown = json.loads((await site.shell.attempt("raftreg status --json")).output)
        return shown["registrar_ages_s"][site.node] < 3600

    await until("a comparison", has_compared)
    metrics = await site.admin.request("GET", "/v1/agent/metrics", params={"format": "prometheus"})
    assert f'raftreg_kubernetes_age_seconds{{node="{site.node}"}}' in metrics.body.decode()
    second.stop()
    assert await _versions(site) == before
    assert not logged(second, "instances_exported") + logged(second, "slice_written")

    await site.shell.run(f"raftreg forget {site.node}")
    assert await site.admin.catalog.node(site.node) is None
    assert not [key for key in await site.admin.kv.keys("raftreg/") if key.endswith(site.node)]


async def test_a_paused_holder_is_replaced_and_overwrites_nothing(site):
    first = await _both_ways(site)
    second, session = site.start(), await site.holder()
    await eventually(lambda: logged(second, "registrar_started"))
    first.send(signal.SIGSTOP)
    # The paused registrar gets these changes, and not the ones that undo them.
    await site.register("db", "10.2.0.1", 5432, "critical")
    await site.set_ready("web-1", is_ready=False)
    await site.admin.session.destroy(session)  # as its TTL would
    await site.until_exported("web", {"10.1.0.1:8080": "critical"})
    await site.register("db", "10.2.0.1", 5432)
    await site.set_ready("web-1", is_ready=True)
    await site.until_exported("web", ONE)
    await site.until_imported("db", {"10.2.0.1:5432": True})
    before = await _versions(site)

    first.send(signal.SIGCONT)
    await until_logged(first, "registrar_retries")
    second.stop()
    await eventually(lambda: len(logged(first, "registrar_leads")) == 2)
    assert await _versions(site) == before
    await site.pod("web-2", "10.1.0.2")
    await site.until_exported("web", ONE | TWO)


async def test_outages_delete_nothing_and_hide_no_deletion(site):
    registrar = await _both_ways(site, "--timeout", "2s")
    before = await _versions(site)
    site.plane.kill_api()
    try:
        await until_logged(registrar, "Kubernetes: GET")
        assert await site.exported("web") == ONE
        registrar.send(signal.SIGSTOP)
    finally:
        await site.plane.start_api()
    assert await _versions(site) == before
    await site.service("new")
    await site.pod("new-1", "10.1.0.2")
    await site.annotate("web", {SYNC: None})
    registrar.send(signal.SIGCONT)
    await site.until_exported("web", {})
    await site.until_exported("new", TWO)

    site.registry.kill()
    await site.delete("services", "new")
    await until_logged(registrar, site.server.address)
    await site.until_imported("db", {"10.2.0.1:5432": True})
    site.registry.start()
    await site.until_exported("new", {})
    assert (await _versions(site))[1] == before[1]


async def test_a_registrar_that_may_not_list_does_not_claim_to_lead(site, tmp_path):
    await site.permit()
    account = f"--serviceaccount={site.name}:default"
    await site.shell.run(
        f"kubectl create clusterrolebinding {site.name} --clusterrole=test-id {account}\n"
        f"kubectl -n {site.name} create token default >{tmp_path / 'account'}"
    )
    registrar = site.start()
    await until_logged(registrar, "cannot list")
    assert not logged(registrar, "registrar_leads")


@pytest.mark.parametrize(
    ("meta", "text"), [({CLUSTER_META: "other"}, "another Kubernetes cluster"), ({}, "a host has")]
)
async def test_the_node_of_another_owner_is_refused(site, meta, text):
    await site.permit()
    service = {"Service": f"web-{site.name}", "Port": 8080}
    node = {"Node": site.node, "Address": "10.1.0.1", "NodeMeta": meta}
    await site.admin.catalog.register({**node, "Service": service})
    registrar = site.start()
    await eventually(lambda: not registrar.running)
    assert (registrar.code, text in registrar.text()) == (5, True)
    assert await site.exported("web") == ONE


async def test_a_former_holder_is_fenced_before_it_learns_of_the_loss(site):
    """In the test above, the watch of the lock may be faster than the write."""
    writer = Writer(site.admin, site.node)
    async with writer.holding("cluster", "replica"):
        assert await writer.run([kv_op("set", site.name, "old")]) == []
    async with Writer(site.admin, site.node).holding("cluster", "other"):
        with pytest.raises(LockLost):
            await writer.run([kv_op("set", site.name, "late")])
    assert await site.admin.kv.value(site.name) == b"old"


async def test_an_instance_that_spoils_a_request_is_found_and_skipped(site):
    """The registry refuses this address without naming its operation. Kubernetes has none such."""
    ingress = [{"ip": "10.1.0.1"}, {"hostname": "x" * 2000}, {"ip": "10.1.0.2"}]
    web = objects.service(objects.SYNC, namespace=site.name, type="LoadBalancer", ingress=ingress)
    writer = Writer(site.admin, site.node)
    exporter = Exporter(writer, objects.cluster(web), MistakeLog(), export_all=False)
    async with writer.holding("cluster", "replica"), asyncio.TaskGroup() as group:
        task = group.create_task(exporter.run())
        await site.until_exported("web", {"10.1.0.1:80": "critical", "10.1.0.2:80": "critical"})
        task.cancel()
