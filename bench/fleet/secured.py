"""raftreg as a large fleet runs it: with client certificates, and with enforced access control."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

from bench.fleet.slow_clock import ONE_CORE
from bench.systems import Raftreg
from raftreg.clock import new_id
from raftreg_cli.demo.plan import Host, Plan

HTTPS_PORT: Final = 8501


def https_url(host: Host) -> str:
    """Return the URL at which agents call a server."""
    return f"https://{host.address}:{HTTPS_PORT}"


def token_file(layout: Plan) -> Path:
    """Return the file with the management token."""
    return layout.directory / "token"


def certificate_of(layout: Plan, role: str) -> tuple[Path, Path]:
    """Return the files of the certificate and the key of a "server" or "client"."""
    stem = f"dc1-{role}-consul-0"
    return layout.directory / f"{stem}.pem", layout.directory / f"{stem}-key.pem"


class SecuredRaftreg(Raftreg):
    """The system under test. Its servers also have plain HTTP, for set-up and measurements.

    Args:
        sources: The version of raftreg to run.

    Attributes:
        secret: The management token.
    """

    def __init__(self, sources: Raftreg) -> None:
        self.name, self.python = sources.name, sources.python
        self.secret = new_id()

    def write_files(self, layout: Plan) -> None:
        """Write certificates, the token and the settings of the servers."""
        super().write_files(layout)
        addresses = [f"--additional-ipaddress={host.address}" for host in layout.servers]
        for words in (
            ["ca", "create"],
            ["cert", "create", "--server", *addresses],
            ["cert", "create", "--client"],
        ):
            command = [*self.python, "-m", "raftreg_cli.main", "tls", *words]
            subprocess.run(command, cwd=layout.directory, check=True, capture_output=True)
        token = token_file(layout)
        token.touch(0o600)
        token.write_text(self.secret)
        cert, key = certificate_of(layout, "server")
        (layout.directory / "server.toml").write_text(
            f"https_port = {HTTPS_PORT}\n"
            f'[tls]\nca_file = "{layout.directory}/consul-agent-ca.pem"\nverify_client = true\n'
            f'cert_file = "{cert}"\nkey_file = "{key}"\n'
            f'[acl]\nenabled = true\nenforce = true\nagent_token_file = "{token}"\n'
            f'dns_token_file = "{token}"\ninitial_management_token_file = "{token}"\n'
        )

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `raftreg server …`, for one core."""
        return [
            *ONE_CORE,
            *super().server_command(layout, host),
            f"--config={layout.directory}/server.toml",
        ]
