"""Systems under test: command lines and files of their servers and agents."""

import sys
from typing import Protocol
from uuid import NAMESPACE_OID, uuid5

from raftreg_cli.demo import cluster as demo_cluster
from raftreg_cli.demo import plan as plans
from raftreg_cli.demo.plan import Host, Plan


class System(Protocol):
    """A replicated store. All but etcd have Consul's HTTP and DNS interface."""

    @property
    def name(self) -> str:
        """Name for the report, with the version if it matters."""
        ...

    def write_files(self, layout: Plan) -> None:
        """Write the configuration files of its processes."""
        ...

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line of a server."""
        ...

    def agent_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line of an agent."""
        ...


class Raftreg:
    """raftreg, as installed on this machine.

    Attributes:
        python: Command line of the interpreter that runs it.
    """

    name = "raftreg"
    python: tuple[str, ...] = (sys.executable,)

    def write_files(self, layout: Plan) -> None:
        """Write the key that the servers share."""
        demo_cluster.write_files(layout)

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `raftreg server …`."""
        return [*self.python, *plans.server_command(layout, host)[1:]]

    def agent_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `raftreg agent …`."""
        return [*self.python, *plans.agent_command(layout, host)[1:]]


class RaftregWithAccess(Raftreg):
    """raftreg with access control. Requests without a token may do everything."""

    name = "raftreg with access control"

    def write_files(self, layout: Plan) -> None:
        """Write the settings of access control, too."""
        super().write_files(layout)
        tokens = "".join(f'{name} = "{secret}"\n' for name, secret in self.tokens(layout).items())
        (layout.directory / "acl.toml").write_text(
            f"[acl]\nenabled = true\nenforce = true\n[acl.tokens]\n{tokens}"
        )

    def tokens(self, layout: Plan) -> dict[str, str]:
        """Return the settings of `[acl.tokens]`."""
        secret = str(uuid5(NAMESPACE_OID, str(layout.directory)))
        return dict.fromkeys(("initial_management", "agent", "default"), secret)

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `raftreg server …`."""
        return [*super().server_command(layout, host), *_settings(layout)]

    def agent_command(self, layout: Plan, host: Host) -> list[str]:
        """Return the command line `raftreg agent …`."""
        return [*super().agent_command(layout, host), *_settings(layout)]


def _settings(layout: Plan) -> tuple[str, str]:
    return "--config", str(layout.directory / "acl.toml")
