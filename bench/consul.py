"""Runs Consul in the same topology, with its defaults except where they would hinder a
benchmark.
"""

from pathlib import Path

import msgspec

from bench import binaries
from raftreg.config.descriptors import descriptor_limit
from raftreg_cli.demo.plan import Host, Plan

#: The default of 200 is too low for the watchers.
CONNECTIONS_MAX = 20_000
#: Other open files. Consul does not start if connections alone could reach the limit.
_OTHER_FILES = 256
_SERF_PORT = 8301


class Consul:
    """A Consul binary.

    Args:
        binary: Its path.
        version: First line of `consul version`, such as "Consul v1.8.7".
    """

    def __init__(self, binary: Path, version: str) -> None:
        self._binary = binary
        self.name = version

    def write_files(self, layout: Plan) -> None:
        """Write a configuration file for each host, because not all versions have flags for the
        ports.

        `raft_multiplier` 1 is recommended for production by its documentation; with the default, a
        lost leader is noticed five times later. Data is synced to disk, as by default.
        """
        for host in layout.hosts:
            server = bool(host.raft_port)
            ports = {"http": host.http_port, "dns": host.dns_port, "serf_lan": _SERF_PORT}
            if server:
                ports |= {"server": host.raft_port, "serf_wan": -1}
            text = msgspec.json.encode(
                {
                    "ports": ports,
                    "performance": {"raft_multiplier": 1},
                    "limits": {"http_max_conns_per_client": connections_max()},
                    "disable_update_check": True,
                }
            )
            target = _configuration(layout, host)
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(msgspec.json.format(text, indent=2))

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `consul agent -server …`."""
        return [
            *self._agent(layout, host),
            "-server",
            f"-bootstrap-expect={len(layout.servers)}",
        ]

    def agent_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `consul agent …`."""
        return self._agent(layout, host)

    def _agent(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line of a Consul agent. Its file decides whether it is a server."""
        return [
            *(str(self._binary), "agent"),
            f"-node={host.name}",
            f"-data-dir={layout.directory / host.name / 'data'}",
            f"-config-file={_configuration(layout, host)}",
            f"-bind={host.address}",
            f"-client={host.address}",
            *(f"-retry-join={server.address}:{_SERF_PORT}" for server in layout.servers),
            *("-retry-interval=1s", "-log-level=warn"),
        ]


def connections_max() -> int:
    """Return the connection limit per client, within the limit of open files."""
    return min(CONNECTIONS_MAX, descriptor_limit() - _OTHER_FILES)


def _configuration(layout: Plan, host: Host) -> Path:
    return layout.directory / host.name / "consul.json"


def find(wanted: Path | None) -> Consul:
    """Return the Consul to compare with.

    Args:
        wanted: Path of the binary; None: the one on the search path.

    Raises:
        BenchFailure: There is none, or it does not run.
    """
    return Consul(*binaries.find(wanted, "Consul", "version"))
