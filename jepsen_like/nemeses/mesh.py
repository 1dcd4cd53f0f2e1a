"""Faults of the mesh without a dead process: misbehaving instances, and changes for all proxies."""

import asyncio
import hashlib
import ssl
from abc import abstractmethod
from random import Random
from typing import Any, ClassVar, Final

from jepsen_like.environment.api import Environment, Host
from jepsen_like.mesh import entries, layout
from jepsen_like.mesh.instance import Manner
from jepsen_like.nemeses.base import Evidence, Fault
from jepsen_like.nemeses.services import named

_POLL_S: Final = 0.2
_ROTATED_S_MAX: Final = 40.0
_HANDSHAKE_S_MAX: Final = 5.0
_ATTEMPTS_MAX: Final = 10
#: Not a multiple of the number of policies, so that the last policy differs from the first.
_WRITES: Final = 61
_PAUSE_S: Final = 0.03
_AUTHORITY: Final = "/v1/connect/ca/configuration"


class RequestFailed(Exception):
    """A program or server did not accept a request of the nemesis; the text names it."""


class MisbehavingInstance(Fault):
    """An instance responds to calls in a wrong way. It counts these responses, which is
    the proof.
    """

    mesh: ClassVar[bool] = True

    def __init__(self) -> None:
        self._touched: list[Host] = []
        self._manner = Manner.WELL
        self._before = 0

    @abstractmethod
    def manner(self, rng: Random) -> Manner:
        """Return the way in which it must respond."""

    def chosen(self, instances: list[Host], rng: Random) -> list[Host]:
        """Return the instances that misbehave."""
        return [rng.choice(instances)]

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Set the manner of the chosen instances."""
        hosts = self.chosen(named(environment, layout.API), rng)
        self._manner = self.manner(rng)
        self._before = sum([await _given(environment, host, self._manner) for host in hosts])
        self._touched = hosts
        for host in hosts:
            await _set_manner(environment, host, self._manner)
        return {"manner": self._manner.value, "only": [host.name for host in hosts]}

    async def heal(self, environment: Environment) -> Evidence:
        """Let all instances respond correctly again."""
        hosts, self._touched = self._touched, []
        counts = [await _given(environment, host, self._manner) for host in hosts]
        given = sum(counts) - self._before if hosts else 0
        for each in named(environment, layout.API):
            await _set_manner(environment, each, Manner.WELL)
        return Evidence(acted=given > 0, facts={"answers": given, "manner": self._manner.value})


class SlowInstance(MisbehavingInstance):
    """An instance of a service takes more than a second for each response."""

    name = "slow-instance"

    def manner(self, rng: Random) -> Manner:
        """Return `Manner.SLOW`."""
        del rng
        return Manner.SLOW


class GarblingInstance(MisbehavingInstance):
    """An instance responds with garbage, with half of its response, or with two responses."""

    name = "garbling-instance"

    def manner(self, rng: Random) -> Manner:
        """Return one of the broken manners."""
        return rng.choice((Manner.GARBAGE, Manner.CUT, Manner.MORE))


class RotateCertificates(Fault):
    """The mesh gets a new root certificate, and every sidecar a certificate signed by it.

    The proof is that all sidecars present other certificates than before. A sidecar whose service
    is not registered presents none and is ignored.
    """

    name = "rotate-certificates"
    mesh = True

    def __init__(self) -> None:
        self._before: dict[str, str] = {}

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Ask one server after the other to rotate the root.

        Raises:
            RequestFailed: No server did.
        """
        self._before = await _certificates(environment)
        for server in rng.sample(environment.servers, len(environment.servers)):
            answer = await environment.ask(server, _AUTHORITY, "PUT", {"Rotate": True})
            if answer == {"status": 200, "text": ""}:
                return {"by": server.name, "only": []}
        raise RequestFailed("no server has rotated the root")

    async def heal(self, environment: Environment) -> Evidence:
        """Wait until all sidecars have a new certificate."""
        before, self._before = self._before, {}
        loop = asyncio.get_running_loop()
        end_s = loop.time() + _ROTATED_S_MAX
        while True:
            after = await _certificates(environment)
            shown = before.keys() & after.keys()
            new = sorted(name for name in shown if after[name] != before[name])
            if 0 < len(new) == len(shown) or loop.time() > end_s:
                acted = 0 < len(new) == len(shown)
                return Evidence(acted=acted, facts={"new": new, "sidecars": len(before)})
            await asyncio.sleep(_POLL_S)


class RewriteSettings(Fault):
    """The settings of the called service are changed many times; each change reaches all proxies.

    The proof is that proxies use other revisions of their configuration than before.
    """

    name = "rewrite-settings"
    mesh = True
    hold_s = (0.2, 1.0)

    def __init__(self) -> None:
        self._turn = 0
        self._written = 0
        self._before: dict[str, str] = {}

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Write the settings `_WRITES` times."""
        self._before, self._written = await _revisions(environment), 0
        for _ in range(_WRITES):
            self._turn += 1
            policy = entries.POLICIES[self._turn % len(entries.POLICIES)]
            entry = entries.defaults(policy=policy)
            answer = await environment.ask(
                rng.choice(environment.servers), "/v1/config", "PUT", entry
            )
            self._written += answer is True
            await asyncio.sleep(_PAUSE_S)
        return {"written": self._written, "only": []}

    async def heal(self, environment: Environment) -> Evidence:
        """Compare the revisions. The last settings stay, as all of them are valid."""
        before, self._before = self._before, {}
        after = await _revisions(environment)
        changed = [name for name, revision in before.items() if after.get(name) != revision]
        facts = {"written": self._written, "changed": changed, "proxies": len(before)}
        return Evidence(acted=self._written > 1 and bool(changed), facts=facts)


FAULTS: Final[tuple[type[Fault], ...]] = (
    SlowInstance,
    GarblingInstance,
    RotateCertificates,
    RewriteSettings,
)


async def _set_manner(environment: Environment, host: Host, manner: Manner) -> None:
    """Set the way in which an instance responds.

    Raises:
        RequestFailed: It did not accept the request.
    """
    for _ in range(_ATTEMPTS_MAX):
        if await environment.ask(host, "/manner", "PUT", manner.value) is True:
            return
        await asyncio.sleep(_POLL_S)
    raise RequestFailed(f"{host.name} does not accept its new manner")


async def _given(environment: Environment, host: Host, manner: Manner) -> int:
    """Return the number of responses that an instance gave in a manner."""
    found = await environment.ask(host, "/manner")
    return int(found.get(manner.value, 0)) if isinstance(found, dict) else 0


async def _revisions(environment: Environment) -> dict[str, str]:
    """Return the revision of each proxy's configuration, as known to the agents."""
    found = {}
    for agent in environment.agents:
        for proxy in await environment.ask(agent, "/v1/agent/mesh/proxies") or ():
            found[f"{proxy['Service']}@{agent.name}"] = proxy["Revision"]
    return found


async def _certificates(environment: Environment) -> dict[str, str]:
    """Return the fingerprints of the certificates that sidecars present, by name of the sidecar."""
    sidecars = named(environment, layout.SIDECAR)
    found = await asyncio.gather(*(asyncio.to_thread(_certificate, each) for each in sidecars))
    return {each.name: print_ for each, print_ in zip(sidecars, found, strict=True) if print_}


def _certificate(sidecar: Host) -> str:
    """Return the fingerprint of a sidecar's certificate; "" without one. No client certificate is
    needed: with TLS 1.3 the server's arrives before that check.
    """
    place = (sidecar.address, layout.SIDECAR_PORT)
    try:
        text = ssl.get_server_certificate(place, timeout=_HANDSHAKE_S_MAX)
    except OSError:
        return ""
    return hashlib.sha256(text.encode()).hexdigest()[:16]
