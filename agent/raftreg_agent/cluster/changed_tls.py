"""Tries changed TLS files on a new connection, since open ones would hide a mistake in them."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

from raftreg.config import AgentSettings
from raftreg.errors import Rejected
from raftreg.problems import LOOK_EVERY_S, Problem
from raftreg.tls.reloading import certificate_files
from raftreg_agent.cluster.joining import check_server
from raftreg_agent.cluster.server_tls import server_tls

_TRIED_MAX: Final = 3
#: A whole fleet may have got the same wrong file, and each try costs a server a handshake.
_RETRY_S: Final = 60.0


class ChangedTls:
    """Finds that no server accepts the present CA and certificate of an agent.

    Args:
        settings: Settings of an agent that calls its servers by HTTPS.
        servers: Returns their addresses; none while the open connections fail as well.
        now: Returns monotonic seconds.
    """

    def __init__(
        self,
        settings: AgentSettings,
        servers: Callable[[], Iterable[str]],
        now: Callable[[], float],
    ) -> None:
        self._settings, self._servers, self._now = settings, servers, now
        self._files = certificate_files(settings)
        self._tried = self._files.outgoing()
        self._error, self._tried_s = "", now()

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            await self.look()

    async def look(self) -> None:
        """Connect if the files have changed, or if the last try has failed a while ago."""
        context, settings = self._files.outgoing(), self._settings
        is_due = self._error and self._now() - self._tried_s >= _RETRY_S
        if context is self._tried and not is_due:
            return
        error = ""
        for address in list(islice(self._servers(), _TRIED_MAX)):
            self._tried, self._tried_s = context, self._now()
            try:
                await check_server(address, settings.datacenter, server_tls(settings))
            except Rejected as rejected:
                error = str(rejected.__cause__ or rejected)
            else:
                error = ""
                break
        self._error = error

    def problems(self) -> Iterator[Problem]:
        """Yield a problem while the last try has failed."""
        if self._error:
            tls = self._settings.tls
            files = " and ".join(filter(None, (tls.ca_file, tls.cert_file)))
            yield Problem(
                "start_file_unusable",
                f"With the present {files}, new connections to the servers fail, so a restart "
                f"would cut the agent off: {self._error.rstrip('.')}.",
                "Restore or correct the file.",
                part="tls",
            )
