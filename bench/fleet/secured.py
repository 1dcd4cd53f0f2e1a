"""raftreg as a large fleet runs it: with client certificates, and with enforced access control."""

from pathlib import Path

from bench.fleet.slow_clock import ONE_CORE
from bench.secured import HTTPS_PORT, tls_files, write_certificates
from bench.systems import Raftreg
from raftreg.runtime.clock import new_id
from raftreg_cli.demo.plan import Host, Plan


def token_file(layout: Plan) -> Path:
    """Return the file with the management token."""
    return layout.directory / "token"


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
        write_certificates(layout)
        token = token_file(layout)
        token.touch(0o600)
        token.write_text(self.secret)
        files = "".join(f'{key} = "{path}"\n' for key, path in tls_files(layout, "server").items())
        (layout.directory / "server.toml").write_text(
            f"https_port = {HTTPS_PORT}\n"
            f"[tls]\nverify_client = true\n{files}"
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
