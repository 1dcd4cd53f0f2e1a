"""Pods in the mesh, by deploy/examples/pod/README.md, with servers from the chart."""

import asyncio
import json
import os
import signal
from collections import Counter
from contextlib import asynccontextmanager

import psutil

from tests.lab import chart
from tests.lab.pages import follow
from tests.support.waiting import until

PAGE = "deploy/examples/pod/README.md"
IN_WEB = "kubectl exec deploy/web -c web --"


async def test_pods_call_by_name_and_leave_nothing_behind(shell, namespace):
    release = await chart.install(shell, "--set servers=1 --set registrar.enabled=false")
    shell.environment["SERVERS"] = namespace
    await follow(shell, PAGE, "Prepare", "Call by name")
    print(f"memory in MiB: {await _memory(shell)}")  # noqa: T201 - `pytest -rP` shows it
    await _assert_only_mesh_ports_are_open(shell)
    async with _host_outside(shell, release):
        await follow(shell, PAGE, "Call a service outside")
    # The agents must learn the Job's intention from a server with a new address.
    await chart.delete(shell, "pod raftreg-0")
    await shell.until("raftreg lookup api", "pod-api-")
    await follow(shell, PAGE, "Run a Job")
    await shell.run("kubectl wait pod -l app=report --for jsonpath={.status.phase}=Succeeded")
    assert "pod-report-" not in await shell.run("raftreg nodes")

    async with _calling(shell) as answers:
        await follow(shell, PAGE, "Update")
        await _until_hosts_are_pods(shell)
    assert set(answers) == {"api greets web"}, answers

    async def only_running_pods_have_tokens():
        return len(json.loads(await shell.run("raftreg acl token list --method pods --json"))) == 3

    await until("the other pods have logged out", only_running_pods_have_tokens, poll_s=1)
    print(f"during the update: {answers}")  # noqa: T201

    victim = (await _pods(shell, "api"))[0]
    await _kill(shell, victim)
    await shell.until(f"raftreg nodes | grep {victim}", "critical")
    assert victim not in await shell.run("raftreg lookup api")
    assert await shell.run(f"{IN_WEB} wget -qO- http://api/") == "api greets web\n"
    await _until_hosts_are_pods(shell)


async def _pods(shell, apps):
    """Return the names of the running pods of some apps."""
    options = f"-l 'app in ({apps})' --field-selector status.phase=Running"
    found = json.loads(await shell.run(f"kubectl get pods {options} -o json"))["items"]
    return [pod["metadata"]["name"] for pod in found]


def _processes(pod):
    """Return the processes of a pod, without those of its probes."""
    return [
        each
        for each in psutil.process_iter(["environ", "cmdline"])
        if (each.info["environ"] or {}).get("HOSTNAME") == pod and "-c" not in each.info["cmdline"]
    ]


async def _memory(shell):
    """Return the resident and the private memory of a pod's login, agent and sidecar."""
    found = {
        each.info["cmdline"][:3][-1]: each.memory_full_info()
        for each in _processes((await _pods(shell, "api"))[0])
    }
    return {
        name: (found[name].rss >> 20, found[name].uss >> 20) for name in ("login", "agent", "proxy")
    }


async def _assert_only_mesh_ports_are_open(shell):
    """Other pods must reach only the sidecar's port with mutual TLS, and the exposed path."""
    for app, expected in (("web", set()), ("api", {"0.0.0.0:21000", "0.0.0.0:21500"})):
        process = _processes((await _pods(shell, app))[0])[0]
        sockets = await shell.run(f"nsenter -t {process.pid} -n ss -Hltun")
        addresses = {line.split()[4] for line in sockets.splitlines()}
        assert {each for each in addresses if not each.startswith("127.")} == expected


async def _until_hosts_are_pods(shell):
    """Wait until the registry has the three running pods, and no others."""

    async def agree():
        nodes = json.loads(await shell.run("raftreg nodes --json"))
        hosts = {each["Node"] for each in nodes if each["Node"].startswith("pod-")}
        assert hosts == {f"pod-{name}" for name in await _pods(shell, "api,web")}
        return len(hosts) == 3

    await until("the hosts are the pods", agree, limit_s=180, poll_s=2)


async def _kill(shell, pod):
    """End a pod as a lost node does: no process of it can deregister."""
    processes = _processes(pod)
    assert len(processes) == 4
    for each in processes:
        each.suspend()
    await shell.run(f"kubectl delete pod {pod} --grace-period 1")


@asynccontextmanager
async def _calling(shell):
    """Let `web` call `api` all the time; at the end the counter has all answers."""
    loop = "while [ ! -e /tmp/stop ]; do wget -qO- http://api/ 2>&1; sleep 0.05; done"
    answers = Counter()
    async with asyncio.TaskGroup() as tasks:
        calls = tasks.create_task(shell.run(f"{IN_WEB} sh -c '{loop}'"))
        yield answers
        await shell.run(f"{IN_WEB} touch /tmp/stop")
    answers.update(calls.result().splitlines())


@asynccontextmanager
async def _host_outside(shell, release):
    """Run `billing` with its agent and sidecar, in a network of its own beside the node."""
    created = await shell.run(
        "raftreg acl token create --node-identity outside --service-identity billing --json"
    )
    (shell.directory / "outside.token").write_text(json.loads(created)["SecretID"])
    script = f"""
        ip link set lo up
        nsenter -t $PPID -n sh -ec 'ip link add outside$0 type veth peer eth0 netns $0
            ip link set outside$0 master node0 up' $$
        ip address add 10.0.0.77/24 dev eth0; ip link set eth0 up; ip route add default via 10.0.0.1
        RAFTREG_TLS_OUTGOING=true RAFTREG_TLS_CA_FILE={release.ca_file} \\
            RAFTREG_ACL_AGENT_TOKEN_FILE=outside.token \\
            raftreg agent --node outside --data-dir outside --join {release.address[8:]} &
        NAME=billing raftreg proxy --service billing --local-port 8080 --token-file outside.token \\
            -- python3 deploy/examples/pod/greeter.py
    """
    with (shell.directory / "outside.log").open("w") as log:
        host = await asyncio.create_subprocess_exec(
            *("unshare", "--net", "bash", "-ec", script),
            cwd=shell.directory,
            env={"PATH": shell.environment["PATH"]},
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    try:
        yield
    finally:
        os.killpg(host.pid, signal.SIGKILL)
        await host.wait()
