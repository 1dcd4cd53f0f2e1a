"""docs/guides/containers.md with Docker and Podman, and the files of deploy/docker."""

import asyncio
import json
import re
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.docs.page import host_steps
from tests.lab.conftest import start
from tests.lab.pages import follow
from tests.support.waiting import until
from tests.support.wheel import ROOT

PAGE = "docs/guides/containers.md"
SOCKETS = {"docker": "unix:///run/docker.sock", "podman": "unix:///run/podman.sock"}
HTTPD = "busybox:stable httpd -f -h /etc"  # as process 1 it ignores SIGTERM and SIGHUP


@asynccontextmanager
async def running(shell, command):
    """Run a command in the background, and give the file with its output. SIGTERM ends it."""
    log = shell.directory / f"log-{len(list(shell.directory.glob('log-*')))}"
    with log.open("w") as file:
        process = await asyncio.create_subprocess_exec(
            *("bash", "-c", f"exec {command}"), stdout=file, stderr=file, env=shell.environment
        )
    try:
        yield log
    finally:
        assert process.returncode is None, log.read_text()
        process.terminate()
        assert await process.wait() == 0, log.read_text()


@pytest.fixture
async def host(shell):
    """A shell on host-1, which has joined a cluster from `raftreg init`. Both engines run."""
    start("podman")
    # Both hosts are on one machine without systemd. `sudo raftreg acl` runs as on the server.
    server = shell.directory / "server"
    sudo = shell.directory / "bin/sudo"
    sudo.parent.mkdir()
    sudo.write_text(f'#!/bin/sh\n[ "$2" != acl ] || export RAFTREG_DIR={server}\nexec env "$@"\n')
    sudo.chmod(0o755)
    shell.environment["PATH"] = f"{sudo.parent}:{shell.environment['PATH']}"
    shell.environment["RAFTREG_DIR"] = str(shell.directory / "host")
    ports = "--set http_port=9500 --set dns_port=9600"
    async with AsyncExitStack() as stack:
        await shell.run(f"raftreg init --dir {server} --node server-1 --bind 10.0.0.1 {ports}")
        await stack.enter_async_context(
            running(shell, f"raftreg server --config {server}/server.toml")
        )
        word = await shell.until(f"RAFTREG_DIR={server} raftreg invite")
        await shell.run("raftreg join - --dir $RAFTREG_DIR --node host-1 --bind 10.0.0.1", word)
        await stack.enter_async_context(
            running(shell, "raftreg agent --config $RAFTREG_DIR/agent.toml")
        )
        await shell.until("raftreg members", "host-1")
        yield shell
        for engine in SOCKETS:
            names = "--filter name=web- --filter name=raftreg-containers"
            await shell.run(f"{engine} ps -aq {names} | xargs -r {engine} rm -f")


def registrar(shell, engine, options=""):
    return running(shell, f"sudo DOCKER_HOST={SOCKETS[engine]} raftreg containers {options}")


async def shows(shell, **expected):
    """Wait until the service `web` has these containers, and these outputs of failing checks."""

    async def holds():
        entries = json.loads(await shell.run("curl -sf 127.0.0.1:8500/v1/health/service/web"))
        found = {
            entry["Service"]["ID"].split(":")[1].removeprefix("web-"): [
                check["Output"] for check in entry["Checks"] if check["Status"] != "passing"
            ]
            for entry in entries
        }
        assert found.keys() == expected.keys(), found
        for name, text in expected.items():
            assert any(text in each for each in found[name]) if text else not found[name], found
        return True

    await until(f"instances {expected}", holds, limit_s=90, poll_s=0.2)


async def test_a_first_container(host):
    first, *steps = host_steps((ROOT / PAGE).read_text())["A first container"]
    async with running(host, first.command) as log:
        for step in steps:

            async def as_shown(step=step):
                assert step.accepts(output := await host.run(step.command)), output
                return True

            await (until(step.command, as_shown) if step.only_reads else as_shown())
        await shows(host)
    assert first.accepts(log.read_text())


@pytest.mark.parametrize("engine", SOCKETS)
async def test_health_signals_and_a_death_while_the_registrar_is_down(host, engine):
    run = f"{engine} run -d -p 80 -e SERVICE_NAME=web -l SERVICE_CHECK_INTERVAL=1s"
    health = "--health-cmd 'test -e /tmp/up' --health-interval 1s --health-retries 1000"
    async with registrar(host, engine):
        await host.run(f"{run} --name web-a --stop-timeout 1 {health} {HTTPD}")
        await host.run(f"{run} --name web-b --stop-timeout 15 {HTTPD}")
        await shows(host, a="starting", b="")
        await host.run(f"{engine} exec web-a touch /tmp/up")
        if engine == "podman":
            await host.run("podman healthcheck run web-a")
        await shows(host, a="", b="")

        await host.run(f"{engine} kill -s HUP web-a")
        async with asyncio.TaskGroup() as group:
            group.create_task(host.run(f"{engine} stop -t 15 web-b"))
            await shows(host, a="", **{"docker": {"b": "stopping"}, "podman": {}}[engine])
            await host.run(f"{engine} inspect -f '{{{{.State.Pid}}}}' web-b | grep -vx 0")
        await host.run(f"{engine} start web-b && {engine} restart -t 1 web-b")
        await shows(host, a="", b="")
    await host.run(f"{engine} kill web-b")
    await shows(host, a="", b="refused")
    async with registrar(host, engine) as log:
        await shows(host, a="")
        await host.until(f"cat {log}", "instance_registered")
    # A new registrar gives the remaining instance its token, since the former may have expired.
    assert sorted(re.findall(r"event=(\w+)(?:.*(web-[ab]))?", log.read_text())) == [
        ("instance_deregistered", "web-b"),
        ("instance_registered", "web-a"),
        ("registrar_started", ""),
    ]


async def test_two_engines_and_networks(host):
    async with (
        registrar(host, "docker", "--network bridge") as docker_log,
        registrar(host, "podman") as log,
    ):
        await host.run(f"docker run -d --name web-a -l SERVICE_80_NAME=web {HTTPD}")
        named = f"--stop-timeout 0 -l SERVICE_NAME=web {HTTPD}"
        await host.run(f"docker run -d --name web-b --network host --expose 81 {named} -p 81")
        await host.run(f"podman run -d --name web-c -p 10.0.0.1:82:80 {named}")
        await host.run(f"podman run -d --name web-d -p 127.0.0.1:83:80 {named}")
        await shows(host, a="", b="", c="")
        await host.until(f"cat {log}", "published only on 127.0.0.1")
        await host.until(f"cat {docker_log}", "leave out --network")
        found = await host.run("raftreg lookup web")
    assert set(re.findall(r"^(\d+)\.[\d.]+:(\d+)", found, re.MULTILINE)) == {
        ("172", "80"),
        ("10", "81"),
        ("10", "82"),
    }


async def test_a_restart_of_the_engine(host):
    async with registrar(host, "docker") as log:
        run = (
            "docker run -d -p 80 --stop-timeout 1 -l SERVICE_NAME=web -l SERVICE_CHECK_INTERVAL=1s"
        )
        await host.run(f"{run} --name web-a --restart always {HTTPD} && {run} --name web-b {HTTPD}")
        await shows(host, a="", b="")
        await host.run("p=$(cat /run/raftreg-lab/dockerd.pid); kill $p; tail -f --pid $p /dev/null")
        await host.until(f"cat {log}", "connection_failed")
        start("docker")
        await shows(host, a="")


async def test_as_a_container_with_a_token_of_its_own(host, image):
    await host.run("mkdir -p /etc/raftreg")
    await follow(host, PAGE, "A token of its own", "As a container")
    await host.run(f"docker run -d --name web-db -p 80 -l SERVICE_NAME=db {HTTPD}")
    await host.run(f"docker run -d --name web-a -p 80 -l SERVICE_NAME=web {HTTPD}")
    await shows(host, a="")
    log = await host.until("docker logs raftreg-containers 2>&1", "the agent refuses it")
    assert log.count("container web-db") == 1
    await host.run("docker rm -f web-a")
    await shows(host)
    await host.run("docker stop raftreg-containers && docker wait raftreg-containers | grep -x 0")


async def test_a_token_that_is_refused(host):
    result = await host.attempt("RAFTREG_HTTP_TOKEN=wrong raftreg containers")
    assert result.code == 3, result.errors
