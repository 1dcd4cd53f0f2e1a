"""`Forward`: local ports that call services of a cluster, on a machine without an agent.

A server takes the place of the agent. Nothing is registered, and no call is reported: a developer's
experiments must not decide a rollout, or the retry delays of other callers.
"""

import asyncio
from collections.abc import Callable, Mapping
from random import Random

from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.connections import SocketHandler, protocol_handler
from raftreg.dataplane.engine import SWEEP_S, MeshEngine
from raftreg.dataplane.follower import ConfigFollower
from raftreg.dataplane.http.proxy import HttpProxy
from raftreg.dataplane.observe import Observer
from raftreg.dataplane.sidecar.isolated_tasks import IsolatedTaskGroup
from raftreg.dataplane.sidecar.port_advice import OwnService, Place
from raftreg.dataplane.sidecar.ports import Ports, Use, uses_of
from raftreg.dataplane.sidecar.process import listen
from raftreg.dataplane.tcp.proxy import TcpProxy
from raftreg.errors import Forbidden
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig, Wanted
from raftreg.runtime.clock import Clock, new_id


class Forward:
    """The outbound half of a sidecar.

    Args:
        servers: Source of configuration and certificate.
        service: Service as which the calls are made.
        places: Names of the called services, by their local address and port.
        clock: Source of time.
        rng: Source of random numbers.
    """

    def __init__(
        self,
        servers: AgentClient,
        service: str,
        places: Mapping[Place, str],
        clock: Clock,
        rng: Random,
    ) -> None:
        self._places = places
        self._uses: dict[Place, Use] = {}
        self._own = OwnService(service, ("", 0))
        self._engine = engine = MeshEngine(clock, rng, lambda _: None, lambda _: None)
        self._identity = identity = ServiceCertificates(servers, service, rng)
        wanted = tuple(Wanted(name=name) for name in dict.fromkeys(places.values()))
        request = ConfigRequest(service=service, instance=new_id(rng), upstreams=wanted)
        self._follower = ConfigFollower(servers, engine, request, rng, self._configured)
        self._tasks = tasks = IsolatedTaskGroup()
        self._http = HttpProxy(engine, tasks, identity=identity)
        self._tcp = TcpProxy(engine, clock, tasks, identity, Observer())
        self._ports = Ports(self._handler, tasks, identity)

    async def run(self, opened: Callable[[], None]) -> None:
        """Carry calls until cancelled; call `opened` once the ports are open.

        Raises:
            ConfigurationError: A port can't be opened.
            Forbidden: The token may no longer act as the service.
        """
        for place in self._places:
            listen(*place, 0).close()
        try:
            async with self._tasks as tasks:
                tasks.create_task(self._follower.run())
                tasks.create_task(self._identity.run())
                await self._follower.first()
                await self._identity.first()
                opened()
                while not self._follower.token_refusal:
                    self._sweep()
                    await asyncio.sleep(SWEEP_S)
                raise Forbidden(self._follower.token_refusal)
        except ExceptionGroup as group:  # the error above: the tasks are isolated
            raise group.exceptions[0] from None
        finally:
            self._ports.close(inbound=False)

    def _sweep(self) -> None:
        self._engine.sweep()
        self._engine.long_connections.end_distrusted(self._identity.distrusts)
        self._http.sweep()
        self._tcp.sweep()
        self._ports.update(self._uses, self._own)  # opens a port that was taken meanwhile

    def _configured(self, config: ProxyConfig) -> None:
        self._identity.trust(config.peers)
        self._http.configured()
        self._tcp.configured()
        uses = uses_of(config, self._places)
        self._uses = {place: uses[place] for place in uses.keys() & self._places.keys()}
        self._ports.update(self._uses, self._own)

    def _handler(self, use: Use) -> SocketHandler:
        if use.tcp:
            return self._tcp.upstream(use.upstream)
        return protocol_handler(self._http.upstream(use.upstream))
