"""Clusters of real processes, in namespaces if the machine permits them."""

import asyncio
import signal
import subprocess
import sys
from pathlib import Path

import msgspec
import psutil
import pytest

from jepsen_like.environment.access import COMMON_RULES
from jepsen_like.environment.api import Need
from jepsen_like.environment.build import LocalEnvironment, Settings, build
from jepsen_like.environment.capabilities import capabilities, loopback_only
from jepsen_like.environment.hosts import Busy
from jepsen_like.environment.setup import ByInvitation, Identity, NotReady, Site
from jepsen_like.http import Endpoint, HttpClient
from jepsen_like.nemeses import network
from tests.jepsen.test_environment_sandbox import ENTER, REFUSED, require_sandbox
from tests.support.processes import runs
from tests.support.waiting import until

SLOW_S = 90.0


def settings(folder: Path, **rest: object) -> Settings:
    """Few servers on loopback."""
    return msgspec.convert(
        {"logs": folder / "logs", "servers": 1, "loopback": True, **rest}, Settings
    )


async def test_a_host_is_killed_started_paused_and_wiped(tmp_path: Path) -> None:
    """The reported state of its process is always current. Only a wipe deletes its data."""
    async with build(settings(tmp_path)) as environment:
        host = environment.host("n1")
        first = host.pid
        with pytest.raises(Busy, match="n1 runs"):
            await host.wipe()
        await host.start()
        assert host.pid == first
        await host.kill()
        assert (host.pid, host.state()) == (None, "-")
        assert any(host.data_dir.iterdir())
        await host.wipe()
        assert not any(host.data_dir.iterdir())
        await host.start()
        assert host.pid not in {None, first}
        host.send(signal.SIGSTOP)

        async def paused() -> bool:
            return host.state() == "T"

        await until("n1 is paused", paused)
        assert await host.stop() in {0, -signal.SIGTERM}
        assert host.state() == "-"
        assert host.log.stat().st_size > 0


async def test_a_cluster_answers_when_it_is_built_and_is_gone_afterwards(tmp_path: Path) -> None:
    """Servers and agents answer; spares wait; no process and no data is left, nor a claim."""
    async with build(settings(tmp_path, servers=3, agents=1, spares=1)) as environment:
        assert environment.network is None
        assert [host.name for host in environment.hosts] == ["n1", "n2", "n3", "n4", "a1"]
        leader = await environment.leader()
        assert leader in environment.servers
        assert environment.host("n4").pid is None
        for name in ("n1", "a1"):
            said = await environment.ask(environment.host(name), "/v1/status/leader")
            assert said == f"{leader.address}:8300"
        await environment.ask(environment.host("a1"), "/v1/kv/k", "PUT", {"a": 1})
        assert await environment.ask(environment.host("n1"), "/v1/kv/k?raw") == {"a": 1}
        assert await environment.ask(environment.host("n4"), "/v1/status/leader") is None
        with pytest.raises(KeyError):
            environment.host("n9")
        data = [host.data_dir for host in environment.hosts]
        pids = [host.pid for host in environment.hosts if host.pid is not None]
    assert len(pids) == 4
    assert not any(psutil.pid_exists(pid) for pid in pids)
    assert not any(folder.exists() for folder in data)
    assert {path.name for path in (tmp_path / "logs").iterdir()} == {
        "n1.log",
        "n2.log",
        "n3.log",
        "a1.log",
    }


async def test_a_cluster_with_access_control_is_set_up_by_init_and_join(tmp_path: Path) -> None:
    """Hosts use HTTPS and make backups. A client may write the workload's keys, and no others."""
    async with build(settings(tmp_path, agents=1, client_rules=COMMON_RULES)) as environment:
        server, agent = environment.hosts
        invitations = await environment.ask(server, "/v1/acl/invitations")
        assert sorted(each["Uses"] for each in invitations) == [0, 1]

        async def logged() -> bool:
            has_https = f"https://{server.address}:8501" in agent.log.read_text()
            return has_https and "backup_written" in server.log.read_text()

        await until("the agent uses HTTPS, and the server has made a backup", logged)
        plain = {name: Endpoint(address) for name, address in environment.addresses.items()}
        token = environment.client_token
        own = {
            name: Endpoint(address, token=token) for name, address in environment.addresses.items()
        }
        for endpoints, key, status in (
            (own, "jepsen/a", 200),
            (own, "other", 403),
            (plain, "jepsen/a", 403),
        ):
            async with HttpClient(endpoints) as client:
                for name in endpoints:
                    answer = await client.request(name, "PUT", f"/v1/kv/{key}")
                    assert answer.status == status, (name, key, answer)


async def test_a_refused_set_up_is_an_error(tmp_path: Path) -> None:
    """The text names the command and the host, and has the reason."""
    site = Site(tmp_path, {"n1": "127.0.0.1"}, has_names=False, placed=lambda _, command: command)
    site.directory("n1").mkdir()
    (site.directory("n1") / "server.toml").touch()
    with pytest.raises(NotReady, match=r"`raftreg init` failed on n1: .*set up by hand"):
        await ByInvitation(site).init(Identity("n1", "n1", "n1", "127.0.0.1"))


async def test_a_paused_server_is_not_reported_as_leader(tmp_path: Path) -> None:
    """Only servers that can respond are asked for the leader."""
    async with build(settings(tmp_path)) as environment:
        leader = await environment.leader()
        assert leader is not None
        leader.send(signal.SIGSTOP)
        assert await environment.leader(timeout_s=0.5) is None
        leader.send(signal.SIGCONT)
        assert await environment.leader(timeout_s=20.0) is leader


async def test_a_cluster_that_does_not_start_is_an_error(tmp_path: Path) -> None:
    """The text names the host and its log. The time is limited, and no process is left."""
    ends = settings(tmp_path, command_prefix=(sys.executable, "-c", "print('no')"))
    with pytest.raises(NotReady, match=r"n1 ended at once: no \(see .*n1\.log\)"):
        async with build(ends):
            raise AssertionError("not reached")
    silent = (sys.executable, "-c", f"# {tmp_path}\nimport signal\nsignal.pause()")
    with pytest.raises(NotReady, match=r"no answer within 0\.5 s from n1"):
        async with build(settings(tmp_path, command_prefix=silent, ready_s=0.5)):
            raise AssertionError("not reached")
    assert not [p for p in psutil.process_iter() if str(tmp_path) in " ".join(_words(p))]


def _words(process: psutil.Process) -> list[str]:
    try:
        return process.cmdline()
    except psutil.Error:
        return []


def killed_after_its_first_line(command: list[str]) -> psutil.Process:
    """Runs a program until it names a process, kills it, gives that process."""
    harness = subprocess.Popen(command, stdout=subprocess.PIPE)
    assert harness.stdout is not None
    with harness.stdout:
        named = psutil.Process(int(harness.stdout.readline()))
    harness.kill()
    harness.wait()
    return named


async def test_processes_on_loopback_end_with_a_harness_that_is_killed(tmp_path: Path) -> None:
    """Without a sandbox, the kernel kills each server with its parent, also a paused one."""
    program = (
        "import asyncio, signal, sys, pathlib\n"
        "from jepsen_like.environment.build import Settings, build\n"
        "async def main():\n"
        "    logs = pathlib.Path(sys.argv[1])\n"
        "    async with build(Settings(logs=logs, data_root=logs.parent, servers=1,"
        " loopback=True)) as environment:\n"
        "        host = environment.servers[0]\n"
        "        host.send(signal.SIGSTOP)\n"
        "        print(host.pid, flush=True)\n"
        "        await asyncio.Event().wait()\n"
        "asyncio.run(main())\n"
    )
    command = [sys.executable, "-c", program, str(tmp_path / "logs")]
    server = killed_after_its_first_line(command)

    async def gone() -> bool:
        return not runs(server.pid)

    await until("the server is gone", gone)


@pytest.mark.parametrize(
    ("field", "value"), [("servers", 0), ("servers", 16), ("spares", -1), ("agents", 101)]
)
async def test_an_invalid_size_is_refused(tmp_path: Path, field: str, value: int) -> None:
    """The text contains the limits."""
    with pytest.raises(ValueError, match=f"{value} {field}; there can be"):
        settings(tmp_path, **{field: value})


async def test_needs_become_settings(tmp_path: Path) -> None:
    """A fault that needs a disk or a clock gets it."""
    found = Settings.of_needs({Need.DISK}, logs=tmp_path)
    assert (found.disk, found.clock) == (True, False)


async def test_each_missing_capability_has_a_reason() -> None:
    """Available capabilities have none."""
    assert loopback_only("so").lacks() == dict.fromkeys(Need, "so")
    real = capabilities()
    assert real.lacks() == {n: real.missing(n) for n in Need if real.missing(n) is not None}


async def test_every_fault_of_the_network_acts_on_a_real_cluster(tmp_path: Path) -> None:
    """Hosts in namespaces, disks below them, and the counters of the switch prove every fault.

    Where the machine permits no namespaces, build() gives an environment on loopback instead.
    """
    if REFUSED is not None:
        async with build(settings(tmp_path, loopback=False)) as environment:
            assert_fallback(environment)
    require_sandbox()
    command = [*ENTER, sys.executable, "-m", "tests.jepsen.in_sandbox.faults", str(tmp_path)]
    result = await asyncio.to_thread(
        subprocess.run, command, capture_output=True, check=False, timeout=SLOW_S
    )
    assert result.returncode == 0, result.stderr.decode()[-3000:]
    found = msgspec.json.decode(result.stdout)
    assert found["acted"] == {kind.name: True for kind in network.FAULTS if not kind.mesh}
    assert found["leader"] in {"n1", "n2", "n3"}
    assert found["leader_after"]
    assert found["dns"]
    assert found["data"]
    assert found["writes"] > 0


def assert_fallback(environment: LocalEnvironment) -> None:
    """An environment of processes only."""
    assert environment.network is None
    assert all(host.address.startswith("127.") for host in environment.hosts)
