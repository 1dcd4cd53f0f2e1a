"""Lets the agent follow `raftreg tls ca rotate`, so that it stops trusting the former CA."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import structlog

from raftreg.client.api import RegistryClient
from raftreg.config import AgentSettings
from raftreg.config.authority import AUTHORITY_FILE_BYTES_MAX, current_ca, store_ca
from raftreg.config.text_files import read_plain_pem
from raftreg.errors import ConfigurationError, RaftregError
from raftreg.problems import Problems
from raftreg.runtime.late_imports import NotLoaded, late_import
from raftreg.schema.access.authority import HISTORY_PATH
from raftreg.tls.fingerprints import der_certificates, fingerprints
from raftreg.tls.reloading import certificate_files

PERIOD_S: Final = 10.0
#: Requests of all agents together; a large fleet has a longer period.
REQUESTS_PER_S: Final = 25
_PROBLEM: Final = "ca_not_followed"

log = structlog.get_logger(__name__)


def period_s(hosts: int) -> float:
    """Return the time between two requests of an agent in a fleet of this size."""
    return max(PERIOD_S, hosts / REQUESTS_PER_S)


async def history(client: RegistryClient, node: str, trusts: str) -> bytes:
    """Report the fingerprint of a host's CA, and return the servers' CAs. Raises `RaftregError`."""
    response = await client.request(
        "GET",
        f"{HISTORY_PATH}/{node}",
        params={"trusts": trusts},
        repeat_s=0.0,
        body_bytes_max=AUTHORITY_FILE_BYTES_MAX,
    )
    return response.body


class Trust:
    """Keeps the successor of `tls.ca_file` in the data directory.

    Args:
        settings: Settings of the agent.
        client: Client for the servers, with the agent's token.
        problems: Gets a problem while the agent can't follow.
    """

    def __init__(self, settings: AgentSettings, client: RegistryClient, problems: Problems) -> None:
        self._settings = settings
        self._client = client
        self._problems = problems
        self._place = Path(settings.tls.ca_file), Path(settings.data_dir)

    async def run(self, hosts: Callable[[], Awaitable[int]]) -> None:
        """Follow until cancelled. `hosts` returns the size of the fleet."""
        while True:
            pause_s = period_s(await hosts())
            if await self.follow():
                await self.follow()  # reports the new CA
            await asyncio.sleep(pause_s)

    async def follow(self) -> bool:
        """Report the trusted CA to a server, and take its successor; return whether it had one."""
        try:
            trusted = await asyncio.to_thread(lambda: read_plain_pem(current_ca(*self._place)))
            own = "".join(fingerprints(trusted)[-1:])
            offered = await history(self._client, self._settings.node, own)
        except RaftregError as error:
            log.debug("ca_not_compared", reason=error.message)
            return False
        self._problems.clear(_PROBLEM)
        if not offered or der_certificates(offered)[-1:] == der_certificates(trusted):
            return False
        try:
            if (new := await asyncio.to_thread(_followed, trusted, offered)) == trusted:
                return False
            await asyncio.to_thread(store_ca, *self._place, new)
            certificate_files(self._settings).reload()
        except (ConfigurationError, NotLoaded) as error:
            fact = f"The servers have a new CA, but this agent still trusts the old one: {error}."
            self._problems.set(_PROBLEM, fact, "Mend that; the agent tries again.")
            return False
        log.info("ca_followed", trusts=" ".join(fingerprints(new)))
        return True


def _followed(trusted: bytes, offered: bytes) -> bytes:
    with late_import("cryptography"):
        from raftreg.tls.succession import followed  # noqa: PLC0415  # heavy; only for a new CA

        return followed(trusted, offered)
