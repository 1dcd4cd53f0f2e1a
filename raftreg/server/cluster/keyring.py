"""/v1/operator/keyring: gossip encryption keys, which do not exist here.

https://developer.hashicorp.com/consul/api-docs/operator/keyring. Servers authenticate each other by
a shared key or by certificates (docs/reference/settings.md), which no request changes. So
these endpoints answer like a Consul cluster without encryption: status 500, with an error for each
server.
"""

from typing import TypedDict

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.errors import InvalidRequest, Rejected
from raftreg.http.access.permissions import Need
from raftreg.http.operation import Param, route
from raftreg.http.params import parse_bool, parse_uint
from raftreg.http.request_body import json_body
from raftreg.http.request_options import options_of, query_of
from raftreg.schema.bodies import convert
from raftreg.server.handlers import Endpoints

RELAY_FACTOR_MAX = 5
_EMPTY = "Keyring is empty (encryption not enabled)"
_NOTHING_TO_CHANGE = "No keyring to modify (encryption not enabled)"
_QUERY = [Param("relay-factor", "0 to 5; ignored")]


class KeyBody(TypedDict):
    """A key in base64."""

    Key: str


class Keyring(Endpoints):
    """Endpoints of the keyring."""

    @route(
        "GET /v1/operator/keyring",
        needs=Need(Resource.KEYRING, Level.READ),
        query=[*_QUERY, Param("local-only", "only this datacenter: `true` or `false`")],
    )
    async def list_keys(self, request: web.Request) -> web.Response:
        """Lists gossip encryption keys: always an error, since there is no gossip."""
        self._check(request)
        raise self._failed(_EMPTY)

    @route(
        "POST /v1/operator/keyring",
        "PUT /v1/operator/keyring",
        "DELETE /v1/operator/keyring",
        needs=Need(Resource.KEYRING, Level.WRITE),
        query=_QUERY,
        body=KeyBody,
    )
    async def change(self, request: web.Request) -> web.Response:
        """Installs (POST), uses (PUT) or removes (DELETE) a gossip key: always an error."""
        self._check(request)
        if "local-only" in query_of(request):
            raise InvalidRequest(
                "Invalid use of local-only: local-only can only be set for GET requests"
            )
        convert(KeyBody, await json_body(request))
        raise self._failed(_NOTHING_TO_CHANGE)

    def _check(self, request: web.Request) -> None:
        """Check the query string as Consul does. The values have no effect."""
        options_of(request)
        params = query_of(request)
        wrong = "Error parsing relay factor: it must be a number from 0 to 5"
        if parse_uint(params.get("relay-factor", "") or "0", wrong) > RELAY_FACTOR_MAX:
            raise InvalidRequest("Invalid relay-factor: relay factor must be in range: [0, 5]")
        if params.get("local-only", ""):
            parse_bool(params["local-only"], "local-only")

    def _failed(self, why: str) -> Rejected:
        """Make an error for each server, in Consul's format."""
        names = [server.name for server in self._context.replica.status().servers]
        errors = [
            f"{self._context.settings.datacenter} (LAN) error: "
            f"{len(names)}/{len(names)} nodes reported failure",
            *(f"{name}: {why}" for name in names),
        ]
        listed = "".join(f"\t* {error}\n" for error in errors)
        return Rejected(f"{len(errors)} errors occurred:\n{listed}\n")
