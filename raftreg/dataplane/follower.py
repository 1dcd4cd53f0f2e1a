"""Follows the configuration of one proxy or program at the local agent, by blocking queries.

    async with AgentClient("127.0.0.1:8500") as agent, asyncio.TaskGroup() as tasks:
        follower = ConfigFollower(agent, engine, ConfigRequest(service="web"), rng)
        running = tasks.create_task(follower.run())
        await follower.first()           # the engine has a configuration
        await follower.obtain("api")     # "api" can be called: engine.outbound.begin("api", …)
        …
        running.cancel()

The agent answers with a complete configuration. `MeshEngine.apply` accepts or refuses it, and the
next request reports which (ACK, NACK, as in xDS). The last good configuration stays in use after a
refusal, and while the agent can't be reached.

Upstreams that are not part of the registration are requested by name, with `want` (which never
waits) or `obtain`. Call `want` for each call, as upstreams without calls are dropped after a while.
"""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

import msgspec

from raftreg.client.retry import Backoff
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.agent_token import log_refused_token
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.log import get_logger
from raftreg.decoding import JsonDecoder
from raftreg.errors import (
    BadAnswer,
    ConnectionLost,
    DeadlineExceeded,
    Forbidden,
    InvalidRequest,
    NotFound,
    RaftregError,
    Unreachable,
)
from raftreg.mesh.proxy_config import (
    ERROR_CHARS_MAX,
    ConfigRequest,
    ProxyConfig,
    Wanted,
    read_config,
)

CONFIG_PATH: Final = "/v1/agent/mesh/config"
WAIT_S: Final = 60.0  #: time for which one request waits for a change
OBTAIN_S: Final = 5.0
#: Limit on upstreams requested by name. Above it, the one not called for the longest time goes.
ASKED_MAX: Final = 512
IDLE_S: Final = 600.0  #: an upstream without calls is dropped after this time
#: Upstreams that are wanted within this time are requested together.
GATHER_S: Final = 0.002
NAME_CHARS_MAX: Final = 256
BACKOFF: Final = Backoff(first_s=0.1, max_s=3.0)

_log = get_logger(__name__)


class _Revision(msgspec.Struct, frozen=True, rename="pascal"):
    """The one field that is needed of a configuration that can't be decoded."""

    revision: str


_read_revision: Final[JsonDecoder[_Revision]] = JsonDecoder(_Revision)


class _Asked:
    """An upstream that was requested by name."""

    __slots__ = ("protocol", "used_s")

    def __init__(self, protocol: str, used_s: float) -> None:
        self.protocol = protocol
        self.used_s = used_s


class ConfigFollower:
    """Keeps the configuration of a `MeshEngine` up to date.

    Args:
        agent: The local agent.
        engine: Receives the configuration.
        request: Identifies this process; its upstreams are never dropped.
        rng: Source of jitter.
        applied: Called with each configuration that was accepted; must not raise.

    Attributes:
        connected: The last request was answered.
        refusal: Reason for which the newest configuration was refused; "" if it was accepted.
        token_refusal: Reason for which the agent refuses the token; "" if it does not.
    """

    def __init__(
        self,
        agent: AgentClient,
        engine: MeshEngine,
        request: ConfigRequest,
        rng: Random,
        applied: Callable[[ProxyConfig], None] | None = None,
    ) -> None:
        self.connected = False
        self.refusal = ""
        self.token_refusal = ""
        self._missing = False  # the agent can't be reached or refuses, and this was logged
        self._refusal_logged = False  # since the last configuration
        self._agent = agent
        self._engine = engine
        self._base_request = request
        self._rng = rng
        self._applied = applied
        self._refused = ""  # revision that was refused last
        self._asked: dict[str, _Asked] = {}
        self._waiting: asyncio.Timeout | None = None  # of the request under way
        self._changed = asyncio.Event()  # replaced after each change

    def registered(self, proxy_id: str) -> None:
        """Request the configuration of a registered sidecar from now on.

        Args:
            proxy_id: Id of the sidecar's registration; "" for none.
        """
        if proxy_id != self._base_request.proxy_id:
            self._base_request = msgspec.structs.replace(self._base_request, proxy_id=proxy_id)
            self._ask_again()

    # -- upstreams on demand -------------------------------------------------------------------

    def want(self, name: str, protocol: str = "") -> bool:
        """Record a call to an upstream, and request the upstream if it is unknown.

        Args:
            name: Service, or `subset.service`.
            protocol: Protocol of the call; "" for the one in the service's defaults.

        Returns:
            Whether the upstream can be called now.
        """
        asked = self._asked.get(name)
        known = name in self._engine.outbound.upstreams
        if asked is not None:
            asked.used_s = self._engine.now_s()
        elif not known and 0 < len(name) <= NAME_CHARS_MAX and name.isprintable():
            self._ask_for(name, protocol)
        return known

    async def obtain(self, name: str, protocol: str = "", *, timeout_s: float = OBTAIN_S) -> None:
        """Wait until an upstream can be called.

        Args:
            name: See `want`.
            protocol: See `want`.
            timeout_s: Time limit.

        Raises:
            NotFound: The agent does not accept the name.
            DeadlineExceeded: The agent did not send the upstream in time.
        """
        if self.want(name, protocol):
            return
        try:
            async with asyncio.timeout(timeout_s):
                while name not in self._engine.outbound.upstreams:
                    if name not in self._asked:
                        raise NotFound(f"{name[:64]!r} is not a valid service name")
                    await self._changed.wait()
        except TimeoutError as error:
            raise DeadlineExceeded(
                f"upstream {name!r}: the agent at {self._agent.address} gave no configuration "
                f"within {timeout_s:.3g} s"
            ) from error

    async def first(self) -> None:
        """Wait for the first configuration."""
        while self._engine.config is None:
            await self._changed.wait()

    def _ask_for(self, name: str, protocol: str) -> None:
        if len(self._asked) >= ASKED_MAX:
            del self._asked[min(self._asked, key=lambda each: self._asked[each].used_s)]
        self._asked[name] = _Asked(protocol, self._engine.now_s())
        self._ask_again()

    def _ask_again(self) -> None:
        """Cancel the request under way after `GATHER_S`; the next one has the current values."""
        if self._waiting is not None:
            self._waiting.reschedule(asyncio.get_running_loop().time() + GATHER_S)
            self._waiting = None

    def _drop_idle(self) -> None:
        now_s = self._engine.now_s()
        for name in self._asked.keys() & self._engine.outbound.in_use():
            self._asked[name].used_s = now_s  # a long connection must follow its instance
        since_s = now_s - IDLE_S
        self._asked = {name: each for name, each in self._asked.items() if each.used_s > since_s}

    # -- requests ------------------------------------------------------------------------------

    async def run(self) -> None:
        """Follow the configuration until cancelled. Failures of the agent are retried."""
        failures = 0
        while True:
            self._drop_idle()
            request, blocking = self._request(), not self._missing
            try:
                useful = await self._ask(request)
            except InvalidRequest as error:
                useful = self._drop_invalid(request, error)
            except RaftregError as error:
                useful = False
                self._log_missing(error)
            if useful:
                # Only a blocking query shows that the agent is healthy: one that is stopping still
                # answers the others.
                if blocking:
                    failures = 0
                continue
            await asyncio.sleep(BACKOFF.delay_s(failures, self._rng))
            failures += 1

    async def _ask(self, request: ConfigRequest) -> bool:
        """Send one request, and apply the response.

        Returns:
            Whether the next request may follow at once.
        """
        began_s = self._engine.now_s()
        # The first request after a failure does not block, so that `connected` is soon right.
        was_missing, wait_s = self._missing, 0.0 if self._missing else WAIT_S
        try:
            async with asyncio.timeout(None) as self._waiting:
                response = await self._agent.ask("POST", CONFIG_PATH, json=request, wait_s=wait_s)
        except TimeoutError:
            return True  # of `_ask_again`
        finally:
            self._waiting = None
        changed = self._take(response.body)
        self._log_found()
        # Prevents a busy loop with an agent that answers early without a change.
        return changed or was_missing or self._engine.now_s() - began_s >= WAIT_S / 2

    def _request(self) -> ConfigRequest:
        base = self._base_request
        own = {each.name for each in base.upstreams}
        asked = tuple(
            Wanted(name=name, protocol=each.protocol)
            for name, each in self._asked.items()
            if name not in own
        )
        return msgspec.structs.replace(
            base,
            upstreams=(*base.upstreams, *asked),
            revision=self._engine.config.revision if self._engine.config is not None else "",
            refused=self._refused,
            datacenters=True,
            source_peers=True,
            error=self.refusal[:ERROR_CHARS_MAX],
        )

    def _take(self, body: bytes) -> bool:
        """Apply or refuse a configuration; return False if its revision was handled before."""
        revision, config, problem = _read(body)
        current = self._engine.config
        if revision == self._refused or (current is not None and revision == current.revision):
            return False
        if config is not None:
            problem = self._apply(self._completed(config) if config.pending else config)
        self._refused, self.refusal = (revision, problem) if problem else ("", "")
        if problem:
            _log.error("configuration_refused", revision=revision, reason=problem)
        self._notify()
        return True

    def _completed(self, config: ProxyConfig) -> ProxyConfig:
        """Keep the known endpoints of pending targets, as after a restart of the agent.

        A new upstream on demand that needs such a target is left out, so that its first call waits.
        """
        before = self._engine.config or config
        kept = {id_: before.endpoints.get(id_, ()) for id_ in config.pending}
        new = self._asked.keys() - self._engine.outbound.upstreams.keys()
        upstreams = {
            name: each
            for name, each in config.upstreams.items()
            if name not in new or not config.awaits_rows(each.chain["Targets"])
        }
        endpoints = {**config.endpoints, **kept}
        return msgspec.structs.replace(config, upstreams=upstreams, endpoints=endpoints)

    def _apply(self, config: ProxyConfig) -> str:
        """Apply a configuration; return the reason if the engine refuses it, else ""."""
        try:
            self._engine.apply(config)
        except RaftregError as error:
            return error.message
        except Exception as fault:  # noqa: BLE001 - the last good configuration stays in use
            _log.exception("configuration_fault", revision=config.revision)
            return f"a fault of the proxy: {type(fault).__name__}: {fault}"
        _log.debug("configuration_applied", revision=config.revision)
        if self._applied is not None:
            self._applied(config)
        return ""

    def _drop_invalid(self, request: ConfigRequest, error: InvalidRequest) -> bool:
        """Drop the names that may have caused status 400: those that the agent has never known.

        Returns:
            False if there are none; then the agent has refused the request for another reason.
        """
        known = self._engine.outbound.upstreams
        unknown = [each.name for each in request.upstreams if each.name not in known]
        dropped = [name for name in unknown if self._asked.pop(name, None) is not None]
        if not dropped:
            self._log_missing(error)
            return False
        _log.info("upstreams_refused", names=dropped[:8], reason=error.message)
        self._notify()
        return True

    def _notify(self) -> None:
        """Wake `obtain` and `first`."""
        self._changed.set()
        self._changed = asyncio.Event()

    # -- state of the agent --------------------------------------------------------------------

    def _log_found(self) -> None:
        """Set `connected`; log the first response after a failure."""
        self.token_refusal = ""
        self.connected = True
        self._refusal_logged = False
        if self._missing:
            self._missing = False
            _log.info("agent_heard", agent=self._agent.address)

    def _log_missing(self, error: RaftregError) -> None:
        """Clear `connected`; of failures in a row, log the first and the first refusal after it."""
        self.connected = False
        self.token_refusal = error.message if isinstance(error, Forbidden) else ""
        if isinstance(error, Unreachable | ConnectionLost | DeadlineExceeded):
            if not self._missing:
                _log.warning(
                    "agent_missed",
                    agent=self._agent.address,
                    reason=error.message,
                    remedy="start an agent on this host, or set its address with --http-addr",
                )
        elif not self._refusal_logged:
            self._refusal_logged = True
            if isinstance(error, Forbidden):
                log_refused_token(
                    self._base_request.service,
                    self._agent,
                    error.message,
                    has_configuration=self._engine.config is not None,
                )
            else:
                _log.warning(
                    "configuration_refused", agent=self._agent.address, reason=error.message
                )
        self._missing = True


def _read(body: bytes) -> tuple[str, ProxyConfig | None, str]:
    """Decode a configuration.

    Returns:
        Its revision; the configuration, or None and the reason for which it can't be decoded.

    Raises:
        BadAnswer: Not even the revision can be decoded.
    """
    try:
        config = read_config.decode(body)
    except msgspec.DecodeError as error:
        try:
            return _read_revision.decode(body).revision, None, f"it can't be decoded: {error}"
        except msgspec.DecodeError:
            raise BadAnswer(f"the agent's response is not a configuration: {error}") from error
    return config.revision, config, ""
