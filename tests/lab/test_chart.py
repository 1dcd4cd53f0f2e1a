"""The Helm chart with real pods, by the steps of docs/operations/kubernetes.md."""

import asyncio
import itertools
import json
import re
import textwrap
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field

import aiohttp
import pytest

from raftreg.client.tls import TlsOptions, client_tls
from tests.docs.page import host_steps
from tests.examples.programs import Programs
from tests.lab import chart
from tests.lab.pages import follow
from tests.support.tiers import LAB
from tests.support.waiting import eventually, until
from tests.support.wheel import ROOT

PAGE = "docs/operations/kubernetes.md"
SERVERS = "-l app.kubernetes.io/component=server"
NO_REGISTRAR = "--set registrar.enabled=false"
#: Runs a command on a host beside the node.
OUTSIDE = "ip netns exec chart-host"
OUTSIDE_ADDRESS = "10.0.1.2"
PODS = "10.244.0.0/24"
WEB = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: web
          image: busybox:stable
          command: [httpd, -f, -p, "8080"]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: billing, annotations: {raftreg/import: billing}}
spec: {ports: [{port: 80}]}
"""


@pytest.fixture
def processes(tmp_path):
    programs = Programs(tmp_path)
    yield programs
    programs.stop_all()


@pytest.fixture
async def outside(shell):
    """The host of `OUTSIDE`, on a link of its own to the node."""
    await shell.run(f"""set -e
        ip netns add chart-host
        ip link add chart-host up type veth peer name eth0 netns chart-host
        ip address add 10.0.1.1/24 dev chart-host
        {OUTSIDE} ip link set lo up
        {OUTSIDE} ip link set eth0 up
        {OUTSIDE} ip address add {OUTSIDE_ADDRESS}/24 dev eth0
        {OUTSIDE} ip route add default via 10.0.1.1""")
    yield
    await shell.run("ip link delete chart-host; ip netns delete chart-host")


@pytest.fixture(autouse=True)
async def _uninstalled(shell, namespace):
    """Remove the cluster's roles, and show the pods for the report of a failure."""
    yield
    logs = "kubectl logs --prefix --tail 8 -l app.kubernetes.io/name=raftreg"
    print((await shell.attempt(f"kubectl get pods -o wide; {logs}")).output)  # noqa: T201
    await shell.run("helm uninstall raftreg --ignore-not-found")


@contextmanager
def in_coredns(block):
    """Add a block to the Corefile. The lab's CoreDNS listens on one address of the node."""
    file = LAB / "node" / "Corefile"
    before = file.read_text()
    file.write_text(before + block.replace("{", "{\n    bind 10.0.0.1", 1))
    try:
        yield
    finally:
        file.write_text(before)


def steps(heading):
    return [step.command for step in host_steps((ROOT / PAGE).read_text())[heading]]


async def pods(shell, path):
    """Return a field of each server's pod."""
    return (await shell.run(f"kubectl get pods {SERVERS} -o jsonpath={{..{path}}}")).split()


async def voters(shell, count):
    """Wait until exactly the first servers are members, and are well; return their ids."""

    async def settled():
        await shell.run("raftreg status")
        peers = json.loads(await shell.run("raftreg operator raft peers --json"))
        found = {peer["node"]: peer["id"] for peer in peers if peer["voter"]}
        assert len(peers) == count
        assert sorted(found) == [f"raftreg-{number}" for number in range(count)]
        return found

    await shell.until("kubectl get statefulset raftreg", f"{count}/{count}")
    return await until(f"{count} voters", settled, limit_s=180, poll_s=1)


@dataclass
class Traffic:
    """The keys whose writes were acknowledged, and the requests that failed."""

    written: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)

    async def goes_on(self):
        """Wait for further acknowledged writes."""
        wanted = len(self.written) + 10
        await eventually(lambda: len(self.written) >= wanted, 180)


@asynccontextmanager
async def traffic(release, prefix):
    """Write and read keys on new connections, without retries. Assert that no write is lost."""
    seen = Traffic()
    tls = client_tls(TlsOptions(ca_file=str(release.ca_file))).context()

    async def send(method, path):
        options = {"ssl": tls, "server_hostname": chart.SERVER_NAME, "raise_for_status": True}
        async with session.request(method, f"/v1/kv/{path}", **options) as response:
            return await response.json()

    async def write_and_read():
        for key in (f"{prefix}/{number}" for number in itertools.count()):
            try:
                assert await send("PUT", key) is True
                seen.written.append(key)
                await send("GET", key)
            except (aiohttp.ClientError, TimeoutError) as error:
                seen.failed.append(f"{key}: {type(error).__name__} {error}")
            await asyncio.sleep(0.05)

    session = aiohttp.ClientSession(
        release.address,
        headers={"X-Consul-Token": release.token},
        connector=aiohttp.TCPConnector(force_close=True),
        timeout=aiohttp.ClientTimeout(total=15),
    )
    async with session, asyncio.TaskGroup() as tasks:
        task = tasks.create_task(write_and_read())
        await seen.goes_on()
        yield seen
        await seen.goes_on()
        task.cancel()
        assert set(await send("GET", f"{prefix}/?keys")) >= set(seen.written)
        print(f"{prefix}: {len(seen.written)} writes, {len(seen.failed)} failures")  # noqa: T201


@pytest.mark.usefixtures("outside")
async def test_pods_and_hosts_find_each_other(shell, namespace, processes):
    await shell.run(f"{OUTSIDE} iptables -A OUTPUT -d {PODS} -p tcp --syn -j DROP")
    await follow(shell, PAGE, "Install")
    await shell.run("kubectl create -f -", WEB)
    await follow(shell, PAGE, "Find a Deployment from outside")
    address = await shell.run("kubectl get pods -l app=web -o jsonpath={..podIP}")
    await shell.until(f"{OUTSIDE} raftreg lookup web", f"{address}:8080")

    # This host has no systemd.
    invite, join = steps("Hosts outside")
    word = (await shell.run(invite)).strip()
    join = join.removeprefix("sudo ").replace("rr1-…", f"{word} --dir host --node host-1")
    await shell.run(f"{OUTSIDE} env -i PATH=$PATH {join}")
    await shell.run("echo hello from outside > index.html")
    definition = {"service": {"name": "billing", "port": 9000}}
    (shell.directory / "host/services/billing.json").write_text(json.dumps(definition))
    for command in ("raftreg agent --config host/agent.toml", "python -m http.server 9000"):
        arguments = f"{OUTSIDE} {command}".split()
        processes.start("outside", arguments, env={"PATH": shell.environment["PATH"]})
    await shell.until(f"{OUTSIDE} env -i PATH=$PATH RAFTREG_DIR=host raftreg lookup web", address)

    call = "kubectl exec deployment/web -- timeout 5 wget -qO-"
    await shell.until(f"{call} http://billing/", "hello from outside")
    notes = await shell.run("helm get notes raftreg")
    block = textwrap.dedent(
        re.search(r"^ +consul:53 \{.*?\}\n", notes, re.MULTILINE | re.DOTALL)[0]
    )
    assert block in (ROOT / PAGE).read_text()
    with in_coredns(block.replace("ADDRESS", await shell.run(notes.strip().splitlines()[-1]))):
        await shell.until(f"{call} http://billing.service.consul:9000/", "hello from outside")
        doctor = "kubectl exec raftreg-0 -- raftreg doctor --json"
        found = json.loads(await shell.until(doctor, '"findings": []', limit_s=60))
        assert {"secret-files", "data-files", "certificates", "names"} <= set(found["passed"])

    policy, create = steps("Metrics")
    await shell.run(policy)
    token = json.loads(await shell.run(f"{create} --json"))["SecretID"]
    names = f"dig +short @10.0.0.1 SRV _https._tcp.raftreg-servers.{namespace}.svc.cluster.local"
    await shell.until(f"{names} | wc -l", "3")
    port, name = (await shell.run(names)).split()[-2:]
    host = (await shell.run(f"dig +short @10.0.0.1 {name}")).strip()
    metrics = await shell.run(
        f"curl -sf --cacert ca.pem --connect-to ::{host}:{port} -H 'Authorization: Bearer {token}' "
        f"https://{chart.SERVER_NAME}/v1/agent/metrics?format=prometheus"
    )
    assert "raftreg_backup_failing 0" in metrics
    assert ".snap" in await shell.run("kubectl exec raftreg-0 -- ls /var/lib/raftreg/backups")

    await chart.delete(shell, f"pods {SERVERS}")
    await shell.run(f"{OUTSIDE} env -i PATH=$PATH RAFTREG_DIR=host raftreg nodes --timeout 2m")
    await shell.until("raftreg lookup billing", f"{OUTSIDE_ADDRESS}:9000")

    await follow(shell, PAGE, "Uninstall")
    await shell.until("kubectl get statefulsets,secrets,persistentvolumeclaims,jobs 2>&1", "No res")
    assert namespace not in await shell.run("kubectl get clusterroles,clusterrolebindings")


async def test_no_request_fails_in_an_update_and_no_write_is_lost_with_all_pods(shell, namespace):
    release = await chart.install(shell, NO_REGISTRAR)
    ids, before = await voters(shell, 3), await pods(shell, "metadata.uid")
    async with traffic(release, "update") as seen:
        await follow(shell, PAGE, "Updates")
    assert seen.failed == []
    assert not set(before) & set(await pods(shell, "metadata.uid"))

    def evict(pod):
        path = f"/api/v1/namespaces/{namespace}/pods/{pod}/eviction"
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return f"echo '{json.dumps(body)}' | kubectl create --raw {path} -f -"

    await shell.until(evict("raftreg-0"))
    assert "disruption budget" in (await shell.attempt(evict("raftreg-1"))).errors
    await voters(shell, 3)

    addresses = await pods(shell, "podIP")
    async with traffic(release, "deletion"):
        await chart.delete(shell, f"pods {SERVERS}", "--grace-period 1")
        assert await voters(shell, 3) == ids
    assert await pods(shell, "podIP") != addresses

    await shell.run("kubectl scale statefulset raftreg --replicas 1")
    await shell.until("kubectl get statefulset raftreg", "0/1")
    await shell.until(f"kubectl get pods {SERVERS} -o name | wc -l", "1")
    dns = await shell.run("kubectl get service raftreg-dns -o jsonpath={.spec.clusterIP}")
    (survivor,) = await pods(shell, "podIP")
    for protocol in ("+notcp", "+tcp"):
        await shell.until(f"dig +short {protocol} @{dns} raftreg-0.node.consul", survivor)


async def test_servers_are_replaced_added_removed_and_recovered(shell):
    await chart.install(shell, NO_REGISTRAR)
    await shell.run("raftreg kv put kept yes")
    ids = await voters(shell, 3)
    await follow(shell, PAGE, "A lost volume")
    replaced = await voters(shell, 3)
    assert [name for name in ids if ids[name] != replaced[name]] == ["raftreg-1"]

    before = await pods(shell, "metadata.uid")
    await follow(shell, PAGE, "Adding servers")
    assert (await voters(shell, 5)).items() > replaced.items()
    for pod in ("raftreg-1", "raftreg-4"):
        assert "yes" in await shell.run(f"kubectl exec {pod} -- raftreg kv get --stale kept")
    await follow(shell, PAGE, "Removing servers")
    assert await voters(shell, 3) == replaced
    assert await pods(shell, "metadata.uid") == before

    save, *recover = steps("Backups and recovery")
    await shell.run(save)
    await chart.delete(shell, "pvc/data-raftreg-{1,2} pod/raftreg-{1,2}")
    for command in recover:
        await shell.run(command)
    await voters(shell, 3)
    assert "yes" in await shell.run("raftreg kv get kept")


async def test_a_certificate_of_the_user_and_data_that_outlasts_the_release(shell):
    await shell.run("""set -e
        raftreg tls ca create
        raftreg tls cert create --server
        kubectl create secret generic certificate --from-file ca.crt=consul-agent-ca.pem \\
            --from-file tls.crt=dc1-server-consul-0.pem \\
            --from-file tls.key=dc1-server-consul-0-key.pem
        raftreg kubernetes secret | kubectl create -f -""")
    options = f"--set image=$IMAGE,servers=1,tlsSecret=certificate {NO_REGISTRAR}"
    install = f"helm install raftreg deploy/helm {options} --wait --wait-for-jobs"
    await shell.run(install)
    await shell.run("kubectl exec raftreg-0 -- raftreg kv put kept yes")
    await shell.run(f"helm uninstall raftreg --wait && {install}")
    host = await shell.run("kubectl get service raftreg -o jsonpath={.spec.clusterIP}")
    token = await chart.item(shell, "management-token")
    await shell.until(
        f"raftreg kv get kept --http-addr https://{host}:8501 --ca-file consul-agent-ca.pem "
        f"--tls-server-name {chart.SERVER_NAME} --token {token}",
        "yes",
    )

    await shell.run("kubectl scale statefulset raftreg --replicas 2")
    await shell.until("kubectl logs raftreg-1", "raftreg-1.json")


@pytest.mark.usefixtures("outside")
async def test_the_registrar_alone_exports_to_servers_elsewhere(shell, processes):
    await shell.run(f"{OUTSIDE} raftreg init --dir host --node server-1 && cp host/ca.pem .")
    server = f"{OUTSIDE} raftreg server --config host/server.toml".split()
    processes.start("server", server, env={"PATH": shell.environment["PATH"]})
    on_server = f"RAFTREG_DIR=host {OUTSIDE}"
    setup, secret, install = steps("Servers elsewhere")
    await shell.until(setup.replace("sudo", on_server))
    await shell.run(secret)
    await shell.run(install.replace("10.0.0.11", OUTSIDE_ADDRESS))
    await shell.run("kubectl create -f -", WEB)
    await shell.run(steps("Find a Deployment from outside")[-2])
    await shell.until(f"{on_server} raftreg lookup web", "k8s-prod")
