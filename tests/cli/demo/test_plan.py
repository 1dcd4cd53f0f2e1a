"""The demo's layout: free addresses, and definitions that the agent accepts."""

import errno
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from raftreg.errors import ConfigurationError
from raftreg_agent.registration import definitions
from raftreg_cli.demo import cluster
from raftreg_cli.demo import plan as plans
from raftreg_cli.supervise.chaos_orders import holds_raftreg


def test_a_busy_block_is_skipped(tmp_path: Path) -> None:
    """If a port is in use on one address, the whole demo uses the next block."""
    with socket.socket() as taken:
        taken.bind(("127.0.211.12", 18500))
        taken.listen()
        found = plans.free_plan(tmp_path, 18500, blocks=(211, 212))
    assert {host.address.split(".")[2] for host in found.hosts} == {"212"}


def test_the_admin_port_of_the_edge_is_free(tmp_path: Path) -> None:
    """The edge's admin port is on 127.0.0.1 in every block."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", plans.plan(tmp_path, 214, 18500).agents[-1].edge_admin_port))
        taken.listen()
        found = plans.free_plan(tmp_path, 18500, blocks=(214, 215))
    assert found.agents[-1].edge == "127.0.215.13:18480"


def test_an_error_names_the_port_in_use(tmp_path: Path) -> None:
    """If no block is free, the error also names the option for another port."""
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.213.1", 18600))
        with pytest.raises(ConfigurationError, match=r"127\.0\.213\.1:18600/udp.*--base-port"):
            plans.free_plan(tmp_path, 18500, blocks=(213,))


def test_every_host_has_its_own_address(tmp_path: Path) -> None:
    """No two listeners of the demo want the same address and port."""
    layout = plans.plan(tmp_path, 10, 8500)
    wanted = [
        (host.address, port)
        for host in layout.hosts
        for port in (host.http_port, host.dns_port, *(s.port for s in host.samples))
    ]
    assert len(wanted) == len(set(wanted))
    assert {host.raft_port for host in layout.servers} == {8300}


def test_hosts_share_127_0_0_1_if_their_addresses_are_missing(tmp_path, monkeypatch) -> None:
    """tests/old_host runs the demo on such a loopback."""

    def bind(_socket, address):
        if address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")

    monkeypatch.setattr(socket.socket, "bind", bind)
    layout = plans.free_plan(tmp_path, 8500, datacenters=True)
    hosts = (*layout.hosts, *layout.east)
    ports = [port for host in hosts for port in plans.ports(host)]
    assert {host.address for host in hosts} == {"127.0.0.1"}
    assert len(ports) == len(set(ports))


def test_the_agent_reads_the_definitions(tmp_path: Path) -> None:
    """An agent loads the definitions that the demo writes: samples that do not register."""
    layout = plans.plan(tmp_path, 10, 8500)
    cluster.write_files(layout)
    for host in layout.agents:
        loaded = definitions.load(plans.definitions_dir(layout, host), host.name)
        names = {service.service.name for service in loaded.services.values()}
        assert names == {sample.name for sample in host.samples if not plans.restarts(host, sample)}
        assert all(len(service.checks) == 1 for service in loaded.services.values())


def test_experiments_can_kill_a_sample(tmp_path: Path) -> None:
    """A sample does not count as a part of raftreg, which is never killed."""
    host = plans.plan(tmp_path, 10, 8500).agents[0]
    command = plans.sample_command(host, plans.WEB)
    program = command[command.index("--") + 1 :]
    with subprocess.Popen([*program, "--port", "0"]) as sample:
        try:
            assert not holds_raftreg(sample.pid)
        finally:
            sample.kill()


async def test_a_process_that_ends_is_reported_with_its_log(tmp_path: Path) -> None:
    """The demo does not wait for its answer."""
    processes = cluster.Cluster(plans.plan(tmp_path, 10, 8500))
    server = processes.servers["server-1"]
    server.command = [sys.executable, "-c", "raise SystemExit('too many open files')"]
    await server.start()
    await server.wait()
    with pytest.raises(cluster.DemoFailure, match=r"server-1 has ended.*\ntoo many open files"):
        processes.check()


def test_only_the_owner_can_read_the_key(tmp_path: Path) -> None:
    """Other users of the host can't read the servers' key."""
    layout = plans.plan(tmp_path, 10, 8500)
    cluster.write_files(layout)
    assert plans.key_file(layout).stat().st_mode & 0o077 == 0


def test_a_temporary_directory_goes_a_given_one_stays(tmp_path: Path) -> None:
    """Only a temporary directory is deleted after the demo."""
    with cluster.directory(tmp_path / "kept") as kept:
        pass
    assert kept.is_dir()
    with cluster.directory(None) as made:
        (made / "file").touch()
    assert not made.exists()
