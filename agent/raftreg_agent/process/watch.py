"""Watches the limits, files, address and certificates of this process for its problems."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

from raftreg.config import AgentSettings
from raftreg.config.processes import ProcessSettings
from raftreg.config.tls import TlsSettings
from raftreg.problems import LOOK_EVERY_S, Problem
from raftreg.problems.installation import installation_problems, own_change
from raftreg.runtime.background import logged_errors
from raftreg.tls.reloading import certificate_files
from raftreg_agent.process.limits import ProcessLimits, count_open_files
from raftreg_agent.process.own_address import OwnAddress
from raftreg_agent.process.reloading import SettingsReloader
from raftreg_agent.process.start_files import StartFiles
from raftreg_agent.registration.host import Host
from raftreg_agent.registration.state import Source


class ProcessWatch:
    """Takes the samples that these problems need.

    Attributes:
        addresses: Addresses of this host's instances.
        limits: Limits of this process.
        looks: Further samples, which are taken every `LOOK_EVERY_S`.
        start_files: Files that its next start needs.
        reload_error: Error of the last reload. It is a problem already, and is not repeated.
    """

    def __init__(self, settings: AgentSettings, host: Host, now: Callable[[], float]) -> None:
        self._settings, self._state, self._registrations = settings, host.state, host.registrations
        self.addresses = host.addresses
        self._defined: set[str] | None = None
        self.limits, self.start_files = ProcessLimits(now), StartFiles(now, self._dropped)
        self.looks: list[Callable[[], None]] = [OwnAddress(host.state.node.address).look]
        self.reload_error = ""
        self.start_files.checks.append(self._read_definitions)
        if settings.data_dir:
            self.start_files.data.append(Path(settings.data_dir, "node-id"))

    async def run(self, reloader: SettingsReloader) -> None:
        """Take samples until cancelled; none if another program owns the process."""
        while reloader.read is not None:
            for look in self.looks:
                with logged_errors("samples for problems"):
                    look()
            self.limits.observe(await asyncio.to_thread(count_open_files))
            await self.addresses.look()
            await self.start_files.look(reloader)
            await asyncio.sleep(LOOK_EVERY_S)

    def problems(self) -> Iterator[Problem]:
        """Yield the present problems."""
        settings = self._settings
        yield from self.addresses.problems()
        yield from self.limits.problems()
        yield from self.start_files.problems(self.reload_error)
        process = "The server" if settings.server else "The agent"
        yield from installation_problems(process, own_change())
        # In a server without HTTPS, `tls` may only repeat the files of the Raft port.
        if (settings.https_port >= 0 or not settings.server) and settings.tls != TlsSettings():
            yield from certificate_files(settings).problems()

    def _read_definitions(self, new: ProcessSettings) -> None:
        found = self._registrations.read_files(Path(new.config_dir)) if new.config_dir else None
        self._defined = set(found.services if found else ())

    def _dropped(self) -> list[str]:
        if self._defined is None:
            return []
        rows = self._state.services.items()
        of_files = {id_ for id_, it in rows if it.source is Source.CONFIG and not it.sidecar_of}
        return sorted(of_files - self._defined)
