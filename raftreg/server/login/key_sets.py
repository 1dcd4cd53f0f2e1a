"""Auth methods of the type `jwt`: keeps the keys of an issuer, and verifies by them."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Annotated, Any, Final

import msgspec
import structlog

from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest, IssuerDown
from raftreg.runtime.background import logged_errors
from raftreg.runtime.clock import Clock
from raftreg.server.login import jwts
from raftreg.server.login.binding import Identity
from raftreg.server.login.configs import JwtConfig
from raftreg.server.login.issuer_client import IssuerClient, Outage, Unavailable, Unusable, cause_of

#: Short enough that `status` soon names a server that can't reach the issuer.
REFRESH_S: Final = 60.0
#: Least time between two fetches that logins cause. A login's wait includes it.
REFETCH_S: Final = 2.0
#: Time for which keys count while their issuer is down.
KEPT_S: Final = 86_400.0

Spawn = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]

_log = structlog.get_logger(__name__)


class _Discovery(msgspec.Struct):
    jwks_uri: str
    issuer: Any = ""


class _Keys(msgspec.Struct):
    keys: Annotated[list[jwts.Claims], msgspec.Meta(max_length=4096)] | None  # Go writes null


class KeySet:
    """The keys of an auth method with this name and configuration, at this server."""

    def __init__(
        self, name: str, config: JwtConfig, client: IssuerClient, clock: Clock, spawn: Spawn
    ) -> None:
        self._spawn = spawn
        self._name = name
        self._config = config
        self._client = client
        self._clock = clock
        self._keys: list[jwts.Key] = []
        #: Kept until the next regular or failed fetch, so that a login waits for one request.
        self._discovery: _Discovery | None = None
        self._fetched_s = self._refreshed_s = self._asked_s = -math.inf
        #: Ids of the keys for which logins have asked at `_asked_s`.
        self._asked_for: set[str] = set()
        self._fetch: asyncio.Task[None] | None = None

    async def check(self) -> None:
        """Load the keys of a new configuration. Raises `InvalidRequest` if no JWT could pass."""
        with suppress(IssuerDown):
            await self._load()
        config, fault = self._config, self._fault()
        named = self._discovery and self._discovery.issuer
        if named and not config.has_bound_issuer and named not in config.issuers:
            fault = (  # OpenID Connect Discovery 1.0, section 4.3
                f"its document names the issuer {quoted(str(named))}, not {quoted(config.url)}; "
                "use that URL, or set it as BoundIssuer"
            )
        if fault:  # Nomad looks for "error checking JWKSURL"
            raise InvalidRequest(f"Invalid Auth Method: error checking {config.source}: {fault}")

    def refresh(self) -> None:
        """Start a fetch if the keys are old, or if the last one has brought none."""
        if self._fault() or self._clock.monotonic() - self._refreshed_s >= REFRESH_S:
            self._fetching(0.0)

    def outage(self) -> Outage:
        """Return the state of the issuer."""
        has_keys = self._keys and self._clock.monotonic() - self._fetched_s <= KEPT_S
        return Outage(self._config.url, self._fault(), self._client.has_refused or not has_keys)

    def _fault(self) -> str:
        """Return why the last fetch has brought no key; "" if it has, or if there was none."""
        is_empty = not self._keys and self._fetched_s > -math.inf
        return self._client.failure or ("it has no usable public key" if is_empty else "")

    async def identify(self, jwt: str) -> Identity:
        """Verify a JWT. Only a JWT that no known key has signed waits for the issuer.

        Raises:
            BadJwt: The JWT is refused.
            IssuerDown: Its key is unknown, and the issuer does not answer.
        """
        config = self._config
        if self._clock.monotonic() - self._fetched_s > KEPT_S:
            self._keys, self._fetched_s = [], -math.inf
        header = jwts.header_of(jwt, config)
        kid = header.kid
        claims = jwts.signed_claims(jwt, header, self._keys, config)
        if claims is None and (config.url or not self._keys):  # a new key may have an old kid
            await self._ask_for(kid)
            claims = jwts.signed_claims(jwt, header, self._keys, config)
        if claims is None:
            known = [key.id for key in self._keys]
            details = f"expected a kid of {jwts.shown(known)}, found {jwts.shown(kid)}"
            is_known = not kid or kid in known or "" in known
            cause = "has no valid signature by a key of this auth method"
            raise jwts.BadJwt(cause, "" if is_known else details)
        return jwts.identity_of(claims, config, self._clock.wall())

    async def _ask_for(self, kid: str) -> None:
        """Wait for the next fetch, unless a recent one has failed or has lacked this key."""
        client, now = self._client, self._clock.monotonic
        pause_s = max(self._asked_s + REFETCH_S - now(), 0.0)
        if not (pause_s and (client.failure or kid in self._asked_for)):
            try:
                async with client.waiting():
                    await asyncio.wait([self._fetching(pause_s, is_asked=True)])
            except TimeoutError as error:
                client.has_refused = True
                raise Unavailable(client.failure or cause_of(error)) from None
            self._asked_for.add(kid)
        if client.failure:
            client.has_refused = True
            raise client.error()

    def _fetching(self, pause_s: float, *, is_asked: bool = False) -> asyncio.Task[None]:
        """Return the running fetch, or start one. It outlasts the logins that wait for it."""

        async def fetch() -> None:
            await asyncio.sleep(pause_s)
            before = self._client.failure
            with logged_errors("keys of an auth method"), suppress(IssuerDown):
                await self._load(self._discovery if is_asked and not before else None)
            if self._client.failure not in ("", before):
                _log.warning("keys_not_fetched", method=self._name, reason=self._client.failure)
            self._asked_for.clear()
            if is_asked:
                self._asked_s = self._clock.monotonic()

        if self._fetch is None or self._fetch.done():
            self._fetch = self._spawn(fetch())
        return self._fetch

    async def _load(self, known: _Discovery | None = None) -> None:
        """Replace the keys, also by an empty set. After an error the known ones stay."""
        with self._client.exchange():
            if self._config.url:
                url = known.jwks_uri if known else await self._url()
                found = await self._client.request("GET", url, _Keys)
                keys = await asyncio.to_thread(jwts.keys_of_set, found.keys or ())
            else:
                keys = [jwts.key_of_pem(each) for each in self._config.public_keys]
        self._keys, self._fetched_s = keys, self._clock.monotonic()
        if known is None:
            self._refreshed_s = self._fetched_s

    async def _url(self) -> str:
        """Return the URL of the keys; see OpenID Connect Discovery 1.0, section 4."""
        url = self._config.url
        if self._config.source != "OIDCDiscoveryURL":
            return url
        document = f"{url.rstrip('/')}/.well-known/openid-configuration"
        found = await self._client.request("GET", document, _Discovery)
        if not found.jwks_uri.startswith(("https:", url[:5])):
            raise Unusable("its jwks_uri does not use HTTPS")
        self._discovery = found
        return found.jwks_uri
