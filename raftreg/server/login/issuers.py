"""The verifiers of all auth methods at this server."""

import asyncio
import os
import shlex
from collections.abc import Iterator
from typing import Final

import aiohttp

from raftreg.client.transport.aiohttp_connector import tcp_connector
from raftreg.core.login.records import AuthMethod
from raftreg.errors import InvalidRequest
from raftreg.problems import Problem
from raftreg.problems.thresholds import Failures
from raftreg.runtime.background import logged_errors
from raftreg.runtime.clock import Clock
from raftreg.server.login.configs import JwtConfig, config_of, ignored_ca
from raftreg.server.login.issuer_client import IssuerClient
from raftreg.server.login.key_sets import KeySet
from raftreg.server.login.proxies import Proxies
from raftreg.server.login.token_reviews import TokenReviews
from raftreg.server.machine import RegistryMachine

PERIOD_S: Final = 10.0

Verifier = KeySet | TokenReviews


class Issuers:
    """Has a verifier for each auth method in the state, as long as its `Config` stays.

    `run` must have started before the first request.
    """

    def __init__(self, machine: RegistryMachine, clock: Clock) -> None:
        self._machine = machine
        self._clock = clock
        self._proxies = Proxies(os.environ)
        self._verifiers: dict[tuple[str, bytes], Verifier] = {}
        self._failures = Failures[str](clock.monotonic)
        self._session: aiohttp.ClientSession | None = None

    def of(self, method: AuthMethod) -> Verifier:
        """Return the verifier of a stored method."""
        key = method.name, method.config
        return self._verifiers.get(key) or self._verifiers.setdefault(key, self._new(method))

    async def check(self, method: AuthMethod) -> None:
        """Try a new configuration. Raises `InvalidRequest` if it can't work as it says."""
        if fault := ignored_ca(config_of(method)):
            raise InvalidRequest(f"Invalid Auth Method: {fault}")
        verifier = self._new(method)
        await verifier.check()
        self._verifiers[method.name, method.config] = verifier

    async def run(self) -> None:
        """Refresh keys until cancelled, so that each server has them when their issuer fails."""
        try:
            async with asyncio.TaskGroup() as self._tasks:
                while True:
                    await asyncio.sleep(PERIOD_S)
                    with logged_errors("issuers"):
                        self._refresh()
        finally:
            if self._session is not None:
                await self._session.close()

    def problems(self, node: str) -> Iterator[Problem]:
        """Yield the issuers that keep failing at this server. Call it regularly."""
        for row in self._machine.state.logins.methods.values():
            if (verifier := self._verifiers.get((row.name, row.config))) is None:
                continue
            url, cause, stops_logins = verifier.outage()
            self._failures.note(row.name, cause)
            if cause and row.name in self._failures.lasting():
                effect = "fail" if stops_logins else "work with the known keys for up to a day"
                yield Problem(
                    "issuer_unavailable",
                    f"Server {node} can't use {url.partition('?')[0]}, the issuer of the auth "
                    f"method {row.name}: {cause}. Logins at this server {effect}.",
                    f"Request that URL from {node}, and compare it with "
                    f"`sudo raftreg acl auth-method read {shlex.quote(row.name)}`.",
                    warning=not stops_logins,
                    part=row.name,
                    about=(f"auth-method {row.name}",),
                )

    def _refresh(self) -> None:
        methods = self._machine.state.logins.methods.values()
        self._verifiers = {(row.name, row.config): self.of(row) for row in methods}
        for each in self._verifiers.values():
            each.refresh()

    def _new(self, method: AuthMethod) -> Verifier:
        config = config_of(method)
        client = IssuerClient(self._open_session, self._proxies, config.ca)
        if isinstance(config, JwtConfig):
            return KeySet(method.name, config, client, self._clock, self._tasks.create_task)
        return TokenReviews(config, client, self._tasks.create_task)

    def _open_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=tcp_connector(limit=0),  # no issuer waits for another one
                cookie_jar=aiohttp.DummyCookieJar(),
                headers={"Accept-Encoding": "identity"},
                auto_decompress=False,
            )
        return self._session
