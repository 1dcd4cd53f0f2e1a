"""raftreg and Consul with TLS between all processes, and with enforced access control.

Applications call the agent of their host by plain HTTP, as after `raftreg join`.
"""

import base64
import subprocess
from pathlib import Path
from typing import Final

import msgspec

from bench.systems import Raftreg, RaftregWithAccess, System
from raftreg.config.authority import HTTPS_CA
from raftreg.tls.authority import new_authority
from raftreg_cli.demo.plan import Host, Plan

HTTPS_PORT: Final = 8501


def https_url(host: Host) -> str:
    """Return the URL at which agents call a server."""
    return f"https://{host.address}:{HTTPS_PORT}"


def certificate_of(layout: Plan, role: str) -> tuple[Path, Path]:
    """Return the files of the certificate and the key of a "server" or "client"."""
    stem = f"dc1-{role}-consul-0"
    return layout.directory / f"{stem}.pem", layout.directory / f"{stem}-key.pem"


def tls_files(layout: Plan, role: str) -> dict[str, str]:
    """Return the settings that name the files of a role; both systems call them alike."""
    cert, key = certificate_of(layout, role)
    ca = layout.directory / "consul-agent-ca.pem"
    return {"ca_file": str(ca), "cert_file": str(cert), "key_file": str(key)}


def write_certificates(layout: Plan) -> None:
    """Write a CA, and the files of `certificate_of`."""
    addresses = [f"--additional-ipaddress={host.address}" for host in layout.servers]
    for words in (
        ["ca", "create"],
        ["cert", "create", "--server", *addresses],
        ["cert", "create", "--client"],
    ):
        command = [*Raftreg.python, "-m", "raftreg_cli.main", "tls", *words]
        subprocess.run(command, cwd=layout.directory, check=True, capture_output=True)


class RaftregWithTls(RaftregWithAccess):
    """raftreg whose servers issue their own certificates, as after `raftreg init`.

    Args:
        plain: The version to run; None: the installed one.
    """

    def __init__(self, plain: Raftreg | None = None) -> None:
        self._plain = plain or Raftreg()
        self.name = f"{self._plain.name} with TLS"

    def write_files(self, layout: Plan) -> None:
        """Write the CAs, and the settings of both roles."""
        super().write_files(layout)
        for name, content in new_authority().items():
            (layout.directory / name).touch(0o600)
            (layout.directory / name).write_bytes(content)
        access = (layout.directory / "acl.toml").read_text()
        for role, text in (
            ("server", f'https_port = {HTTPS_PORT}\nauthority_dir = "{layout.directory}"\n'),
            ("client", f'[tls]\noutgoing = true\nca_file = "{layout.directory / HTTPS_CA}"\n'),
        ):
            (layout.directory / f"{role}.toml").write_text(text + access)

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `raftreg server …`."""
        words = self._plain.server_command(layout, host)
        key = words.index("--encrypt-key-file")  # Raft uses the certificates instead
        return [*words[:key], *words[key + 2 :], f"--config={layout.directory}/server.toml"]

    def agent_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `raftreg agent …`, which joins by HTTPS."""
        https = {server.http: f"{server.address}:{HTTPS_PORT}" for server in layout.servers}
        words = (https.get(word, word) for word in self._plain.agent_command(layout, host))
        return [*words, f"--config={layout.directory}/client.toml"]


class ConsulWithTls:
    """Consul with certificates, encrypted gossip and tokens; see `System` for the methods."""

    def __init__(self, consul: System) -> None:
        self._consul = consul
        self.name = f"{consul.name} with TLS"

    def write_files(self, layout: Plan) -> None:  # noqa: D102
        self._consul.write_files(layout)
        write_certificates(layout)
        secret = RaftregWithAccess().tokens(layout)["default"]
        tokens = dict.fromkeys(("master", "agent", "default"), secret)
        settings = {
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
            "primary_datacenter": "dc1",
            "encrypt": base64.b64encode(secret[:32].encode()).decode(),
            "verify_incoming_rpc": True,
            "verify_outgoing": True,
        }
        for role in ("server", "client"):
            text = msgspec.json.encode(settings | tls_files(layout, role))
            (layout.directory / f"{role}.json").write_bytes(text)

    def server_command(self, layout: Plan, host: Host) -> list[str]:  # noqa: D102
        command = self._consul.server_command(layout, host)
        return [*command, f"-config-file={layout.directory}/server.json"]

    def agent_command(self, layout: Plan, host: Host) -> list[str]:  # noqa: D102
        command = self._consul.agent_command(layout, host)
        return [*command, f"-config-file={layout.directory}/client.json"]
