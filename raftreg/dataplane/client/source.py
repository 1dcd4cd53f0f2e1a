"""Sources of a client's configuration: the local agent, or a fixed configuration."""

import asyncio
from random import Random
from typing import Final

from raftreg.client.access.defaults import Target
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.follower import OBTAIN_S, ConfigFollower
from raftreg.dataplane.reporter import Reporter
from raftreg.dataplane.telemetry.telemetry import Telemetry
from raftreg.errors import DeadlineExceeded, NoConfiguration, NotFound
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig
from raftreg.runtime.clock import Clock, new_id

#: The client always speaks HTTP, whatever protocol the service's settings name.
_PROTOCOL: Final = "http"


class AgentSource:
    """Configuration and certificates from the local agent, which also receives reports.

    Args:
        target: Address of the agent, and the token for it.
        service: Service that makes the calls.
        engine: Receives the configuration.
        telemetry: Source of the reports.
        clock: Source of time.
        rng: Source of jitter.

    Attributes:
        identity: Certificates for mutual TLS.

    Raises:
        ConfigurationError: The address is invalid.
    """

    def __init__(
        self,
        target: Target,
        service: str,
        engine: MeshEngine,
        telemetry: Telemetry,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._agent = AgentClient.of(target)
        self._service = service
        self._engine = engine
        self._telemetry = telemetry
        self._clock = clock
        self._rng = rng
        self.begin()
        self._certificate_needed = asyncio.Event()
        self.identity = ServiceCertificates(self._agent, service, rng)

    def begin(self) -> None:
        """Start as a new client with its own id; called again in a forked process."""
        service, agent, rng = self._service, self._agent, self._rng
        request = ConfigRequest(service=service, instance=new_id())
        self._follower = ConfigFollower(agent, self._engine, request, rng, self._configured)
        self._reporter = Reporter(agent, self._telemetry, self._clock, rng, service=service)

    def want(self, name: str) -> bool:
        """Record that an upstream is called; return whether its configuration is there."""
        return self._follower.want(name, _PROTOCOL)

    async def obtain(self, name: str, timeout_s: float) -> None:
        """Wait for the configuration of an upstream.

        Raises:
            NotFound: There is no such upstream.
            NoConfiguration: The agent did not answer in time.
        """
        try:
            await self._follower.obtain(name, _PROTOCOL, timeout_s=min(timeout_s, OBTAIN_S))
        except DeadlineExceeded as error:
            refusal = self._follower.token_refusal
            cause = f"it refuses the token: {refusal}" if refusal else "is it running there?"
            raise NoConfiguration(f"{error.message}; {cause}") from error

    async def run(self) -> None:
        """Follow the configuration, send reports and renew certificates until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follower.run())
            tasks.create_task(self._reporter.run())
            tasks.create_task(self._renew_certificates())

    async def close(self) -> None:
        """Send the last report, and close all connections."""
        await self._reporter.finish()
        await self._agent.close()

    def _configured(self, config: ProxyConfig) -> None:
        self.identity.trust(config.peers)
        own_tls = {id_ for id_, outside in config.outside.items() if outside.tls}
        inside = (found for id_, found in config.endpoints.items() if id_ not in own_tls)
        if any(each.secure for found in inside for each in found):
            self._certificate_needed.set()

    async def _renew_certificates(self) -> None:
        """Request certificates as soon as an instance needs mutual TLS."""
        await self._certificate_needed.wait()
        await self.identity.run()


class FixedSource:
    """A configuration that never changes, with the methods of `AgentSource`.

    Args:
        config: The configuration.
        engine: Receives it.

    Raises:
        MeshConfigError: The configuration is invalid.
    """

    def __init__(self, config: ProxyConfig, engine: MeshEngine) -> None:
        engine.apply(config)
        self._mesh = engine.outbound
        self.identity = None

    def want(self, name: str) -> bool:
        """Return whether the configuration has an upstream."""
        return name in self._mesh.upstreams

    async def obtain(self, name: str, timeout_s: float) -> None:
        """Raise `NotFound`: no further upstream can appear."""
        del timeout_s
        known = ", ".join(self._mesh.upstreams) or "none"
        raise NotFound(f"there is no service {name!r} in this configuration, which has {known}")

    def begin(self) -> None:
        """Do nothing."""

    async def run(self) -> None:
        """Do nothing."""

    async def close(self) -> None:
        """Do nothing."""
