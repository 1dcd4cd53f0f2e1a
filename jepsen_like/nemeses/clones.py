"""Faults of identity: a copy of a running host starts at another address, as a cloned machine does.

The original must keep its place. A copy with a name of its own must get into discovery. About one
with the same name a log must have a warning or an error, with the address of the other machine.
The proof is that the copy has run.
"""

import asyncio
import re
from abc import abstractmethod
from random import Random
from typing import Any, ClassVar, Final

from jepsen_like.environment.api import CLONE, Environment, Host
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import VIOLATION, Evidence, Fault

_LOUD: Final = ("level=warning", "level=error")
_ADDRESS: Final = re.compile(r"\d+\.\d+\.\d+\.\d+")
_ABOUT_COPY: Final = re.compile("copy|copied|clone")
_LOOKS: Final = 20  #: at the original's place, when the copy has been named or admitted
_LOOK_S: Final = 0.15
_EXCERPT_CHARS: Final = 400


class Cloning(Fault):
    """A host is cloned. Healing judges what the cluster made of it, and stops the copy.

    Class attributes:
        renamed: The copy has a name and a token of its own.
    """

    calm_s: ClassVar[tuple[float, float]] = (1.0, 2.0)
    renamed: ClassVar[bool] = False

    def __init__(self) -> None:
        self._pair: tuple[Host, Host] | None = None
        self._tails: list[tuple[operators.LogTail, str]] = []

    @abstractmethod
    def original(self, environment: Environment, rng: Random) -> Host:
        """Return the host to clone."""

    @abstractmethod
    async def place(self, environment: Environment, name: str) -> str | None:
        """Return the address at which the cluster knows a host; None if it does not say."""

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Copy a host, and start the copy."""
        original = self.original(environment, rng)
        clone = await environment.clone(original, CLONE if self.renamed else original.name)
        self._pair = original, clone
        if self.renamed:
            # The copy would offer the original's instances, with checks of the original's address.
            # docs/operations/troubleshooting.md leaves it to the operator to deregister them.
            (clone.data_dir / "registrations.log").unlink(missing_ok=True)
        hosts = (*environment.servers, *environment.agents)
        self._tails = [(operators.LogTail(host), clone.address) for host in hosts]
        self._tails.append((operators.LogTail(clone), original.address))
        await clone.start()
        return {"cloned": original.name, "as": clone.name, "at": clone.address}

    async def heal(self, environment: Environment) -> Evidence:
        """Wait until the copy is named or admitted, look at the original, and stop the copy."""
        pair, self._pair = self._pair, None
        if pair is None:
            return Evidence(acted=False)
        original, clone = pair
        try:
            violation = await self._judge(environment, original, clone)
        finally:
            code = await clone.stop()
        facts = {"named_by": self._named_by(), "exit_code": code}
        ran = bool(self._tails[-1][0].lines())
        return Evidence(acted=ran, facts=facts | ({VIOLATION: violation} if violation else {}))

    async def _judge(self, environment: Environment, original: Host, clone: Host) -> str | None:
        """Return the promise that the cluster breaks; None if it breaks none."""

        async def named() -> bool:
            return self._named_by() is not None

        async def admitted() -> bool:
            return await self.place(environment, clone.name) == clone.address

        if self.renamed and not await operators.until(admitted):
            return f"the renamed copy of {original.name} did not get into discovery"
        if not self.renamed and not await operators.until(named):
            return f"no warning names the copy of {original.name} at {clone.address}"
        for _ in range(_LOOKS):
            if await self.place(environment, original.name) == clone.address:
                return f"the copy at {clone.address} took the place of {original.name}"
            await asyncio.sleep(_LOOK_S)
        return None

    def _named_by(self) -> str | None:
        """Return a warning or error about the copy that has the other address; None without."""
        found = (
            line[:_EXCERPT_CHARS]
            for tail, address in self._tails
            for line in tail.about(*_LOUD)
            if address in _ADDRESS.findall(line) and _ABOUT_COPY.search(line)
        )
        return next(found, None)


class CloneServer(Cloning):
    """A server is cloned with its data directory, so that two processes have one vote."""

    name = "clone-server"

    def original(self, environment: Environment, rng: Random) -> Host:
        """Return any server."""
        return rng.choice(environment.servers)

    async def place(self, environment: Environment, name: str) -> str | None:
        """Return the address of a member."""
        address = (await operators.members(environment)).get(name, {}).get("Address")
        return address and str(address).rpartition(":")[0]


class CloneAgent(Cloning):
    """The host of an agent is cloned with its data directory and its name."""

    name = "clone-agent"
    agents = 1

    def original(self, environment: Environment, rng: Random) -> Host:
        """Return any agent."""
        return rng.choice(environment.agents)

    async def place(self, environment: Environment, name: str) -> str | None:
        """Return the address of a node in the catalog."""
        entry = await environment.ask(environment.servers[0], f"/v1/catalog/node/{name}")
        return entry.get("Node", {}).get("Address") if isinstance(entry, dict) else None


class CloneAgentRenamed(CloneAgent):
    """The host of an agent is cloned with its data directory, and gets its own name and token."""

    name = "clone-agent-renamed"
    renamed = True


FAULTS: tuple[type[Fault], ...] = (CloneServer, CloneAgent, CloneAgentRenamed)
