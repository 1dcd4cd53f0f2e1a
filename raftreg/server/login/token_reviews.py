"""Auth methods of the type `kubernetes`: the API server verifies each JWT."""

import asyncio
import re
from contextlib import suppress
from typing import Final

import msgspec

from raftreg.errors import InvalidRequest, IssuerDown
from raftreg.runtime.background import logged_errors
from raftreg.server.login.binding import Identity
from raftreg.server.login.configs import KubernetesConfig
from raftreg.server.login.issuer_client import IssuerClient, Missing, Outage
from raftreg.server.login.jwts import BadJwt
from raftreg.server.login.key_sets import Spawn

REVIEWS_MAX: Final = 16
#: A review without success keeps its place this much longer. This limits the rate of forged JWTs.
REFUSED_S: Final = 0.1
_API: Final = "authentication.k8s.io/v1"
_ACCOUNT: Final = re.compile(r"system:serviceaccount:([a-z0-9-]+):([a-z0-9][a-z0-9.-]*)")
_NAME_ANNOTATION: Final = "consul.hashicorp.com/service-name"


class _User(msgspec.Struct, frozen=True):
    username: str = ""
    uid: str = ""


class _Status(msgspec.Struct):
    authenticated: bool = False
    user: _User = _User()
    error: str = ""


class _Review(msgspec.Struct):
    status: _Status


class _Metadata(msgspec.Struct):
    annotations: dict[str, str] = {}


class _Account(msgspec.Struct):
    metadata: _Metadata


class TokenReviews:
    """Verifies the JWTs of one Kubernetes cluster."""

    def __init__(self, config: KubernetesConfig, client: IssuerClient, spawn: Spawn) -> None:
        self._spawn = spawn
        self._reviewer = config.reviewer
        self._url = config.url
        self._headers = {"Authorization": f"Bearer {config.reviewer}"}
        self._client = client
        self._running = asyncio.Semaphore(REVIEWS_MAX)

    async def check(self) -> None:
        """Raise `InvalidRequest` for an invalid CA. The API server need not run yet."""
        try:
            await self._client.tls()
        except ValueError as error:
            raise InvalidRequest(f"Invalid Auth Method: error checking CACert: {error}") from None

    def refresh(self) -> None:
        """After a failure, review the method's own JWT: an outage must end without a login."""
        if self._client.failure:
            self._spawn(self._probe())

    async def _probe(self) -> None:
        with logged_errors("review of a token"), suppress(IssuerDown), self._client.exchange():
            await self._review(self._reviewer)

    def outage(self) -> Outage:
        """Return the state of the API server."""
        return Outage(self._url, self._client.failure, stops_logins=True)

    async def identify(self, jwt: str) -> Identity:
        """Return the service account of a JWT. Raises `BadJwt` or `IssuerDown`."""
        found: Identity | str = ""
        with self._client.exchange():
            async with self._client.waiting():
                await self._running.acquire()
                try:
                    found = await self._review(jwt)
                finally:
                    pause_s = REFUSED_S if isinstance(found, str) else 0.0
                    asyncio.get_running_loop().call_later(pause_s, self._running.release)
        if isinstance(found, str):
            raise BadJwt("is refused by Kubernetes", found.replace(jwt, "")[:256])
        return found

    async def _review(self, jwt: str) -> Identity | str:
        """Return the service account, or why there is none."""
        request, headers = self._client.request, self._headers
        url = f"{self._url}/apis/{_API}/tokenreviews"
        body = {"apiVersion": _API, "kind": "TokenReview", "spec": {"token": jwt}}
        status = (await request("POST", url, _Review, json=body, headers=headers)).status
        if not status.authenticated or not (named := _ACCOUNT.fullmatch(status.user.username)):
            return status.error or "it is not that of a service account"
        url = f"{self._url}/api/v1/namespaces/{named[1]}/serviceaccounts/{named[2]}"
        try:
            account = await request("GET", url, _Account, headers=headers)
        except Missing:  # the API server caches reviews for some seconds
            return "its service account was deleted"
        name = account.metadata.annotations.get(_NAME_ANNOTATION, named[2])
        claims = {"namespace": named[1], "name": name, "uid": status.user.uid}
        return Identity(status.user.username, {"serviceaccount": claims})
