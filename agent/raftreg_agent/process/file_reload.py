"""A reload of this process: settings, tokens, certificates and definition files."""

import asyncio
from collections.abc import Callable

from raftreg.config.tls import TlsSettings
from raftreg.errors import ConfigurationError
from raftreg.tls.reloading import certificate_files
from raftreg_agent.access.tokens import ProcessTokens
from raftreg_agent.parts import Context
from raftreg_agent.process.reloading import SettingsReloader
from raftreg_agent.process.watch import ProcessWatch
from raftreg_agent.registration.host import Host


class FileReload:
    """Reads the files of this process again.

    Attributes:
        reloader: Reads the settings; they never change before `follow`.
    """

    def __init__(
        self, context: Context, tokens: ProcessTokens, host: Host, watch: ProcessWatch
    ) -> None:
        self.reloader = SettingsReloader(context.settings)
        self._context = context
        self._tokens = tokens
        self._host = host
        self._watch = watch
        self._first: Callable[[], None] | None = None
        self._running = asyncio.Lock()

    def follow(self, reloader: SettingsReloader, first: Callable[[], None] | None) -> None:
        """See `LocalAgent.follow`."""
        self.reloader, self._first = reloader, first

    async def run(self) -> None:
        """See `LocalAgent.reload`."""
        errors = []
        async with self._running:
            for step in (
                self._reload_server,
                self.reloader.reload,
                self._reload_secrets,
                self._host.reload_definitions,
            ):
                try:
                    await step()
                except ConfigurationError as error:
                    errors.append(error)
        problems = self._context.problems
        self._watch.reload_error = errors[0].message if errors else ""
        problems.clear("reload_refused")
        problems.clear("restart_needed")
        if waiting := self.reloader.waiting:
            fact = f"Changed settings are not in force: {', '.join(waiting)}."
            problems.set("restart_needed", fact, "Restart this process.", warning=True)
        if errors:
            fact = f"The last reload was refused: {errors[0].message}."
            remedy = "Correct it, and reload again: the next start fails with it."
            problems.set("reload_refused", fact, remedy)
            raise errors[0]

    async def _reload_server(self) -> None:
        if self._first is not None:
            self._first()

    async def _reload_secrets(self) -> None:
        self._tokens.reload()
        if self._context.settings.tls != TlsSettings():
            certificate_files(self._context.settings).reload()
