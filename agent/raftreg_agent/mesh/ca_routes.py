"""`/v1/agent/connect/*`: certificates for services of this host, and authorization of callers.

See https://developer.hashicorp.com/consul/api-docs/agent/connect.
"""

from collections.abc import Callable
from typing import Any, TypedDict

import msgspec
from aiohttp import web

from raftreg.caches import BY_CATALOG, MIB, Cache
from raftreg.client.api import RegistryClient
from raftreg.client.http import TOKEN_HEADER
from raftreg.core.changes import fold
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.intentions import WILDCARD, caller_text, localised
from raftreg.core.datacenters.directory import callers_by_domain, directory_of
from raftreg.core.mesh.spiffe import ServiceIdentity, parse_service
from raftreg.errors import Forbidden, InvalidRequest, RaftregError
from raftreg.http.access.permissions import BY_HANDLER, PUBLIC
from raftreg.http.operation import route
from raftreg.http.params import ReadOptions
from raftreg.http.request_body import json_body
from raftreg.http.request_options import options_of
from raftreg.schema import json
from raftreg.schema.bodies import convert
from raftreg.schema.certificate_json import AuthorizeJson, LeafJson, RootsJson
from raftreg.schema.fields import name_of
from raftreg_agent.mesh.certificates import DEADLINE_S, MeshCertificates
from raftreg_agent.mesh.proxy_caller import ProxyCaller

MATCH_PATH = "/v1/connect/intentions/match"
#: Intentions that are kept for times without a server.
KNOWN_BYTES_MAX = BY_CATALOG.limit(MIB, 32 * MIB)


class AuthorizeBody(TypedDict, total=False):
    """The certificate of a caller, and the service that it wants to call."""

    Target: str
    ClientCertURI: str
    ClientCertSerial: str
    Namespace: str
    Partition: str


class MatchedIntention(msgspec.Struct, frozen=True, rename="pascal"):
    """The fields of an intention that decide about a connection."""

    source_name: str
    destination_name: str
    precedence: int
    action: str = ""
    id: str = msgspec.field(default="", name="ID")
    source_peer: str = ""


class ConnectRoutes:
    """Handlers of `/v1/agent/connect/*`.

    Args:
        certificates: Root and leaf certificates.
        client: Client for the servers.
        entries: Returns the configuration entries, with the grants to other datacenters.
    """

    def __init__(
        self,
        certificates: MeshCertificates,
        client: RegistryClient,
        entries: Callable[[], ConfigTable],
    ) -> None:
        self._certificates = certificates
        self._client = client
        self._entries = entries
        self._known: Cache[str, list[MatchedIntention]] = Cache(
            "last_intentions", KNOWN_BYTES_MAX, expires=False
        )

    @route("GET /v1/agent/connect/ca/roots", needs=PUBLIC, reads=True, answer=RootsJson)
    async def roots(self, request: web.Request) -> web.Response:
        """Lists the root certificates, from the agent's cache."""
        options = options_of(request)
        found = await self._certificates.roots(options.index, _wait_s(options))
        return self._answer(found.json, found.index, options)

    @route(
        "GET /v1/agent/connect/ca/leaf/{service:(?s:.*)}",
        needs=BY_HANDLER,
        reads=True,
        answer=LeafJson,
    )
    async def leaf(self, request: web.Request) -> web.Response:
        """Returns the certificate of a service with its private key.

        The agent creates the key, keeps it in memory and renews in time; `index` waits for the next
        certificate.
        """
        service = request.match_info["service"]
        if not service:
            raise InvalidRequest("Missing service name")
        name_of(service, "service name")
        caller = ProxyCaller(request, service)
        options = options_of(request)
        leaf = await self._certificates.leaf(
            service, options.index, _wait_s(options), token=caller.token
        )
        caller.check()
        return self._answer(leaf, leaf["ModifyIndex"], options)

    @route(
        "POST /v1/agent/connect/authorize",
        needs=BY_HANDLER,
        body=AuthorizeBody,
        answer=AuthorizeJson,
    )
    async def authorize(self, request: web.Request) -> web.Response:
        """Authorizes the owner of a certificate to connect to a service."""
        options = options_of(request)
        body = convert(AuthorizeBody, await json_body(request))
        target = body.get("Target", "")
        if not target:
            raise InvalidRequest("Target service must be specified")
        name_of(target, "target")
        try:
            caller = parse_service(body.get("ClientCertURI", ""))
        except ValueError as error:
            raise InvalidRequest("ClientCertURI not a valid Connect identifier") from error
        token = ProxyCaller(request, target).token
        roots = await self._certificates.roots()
        entries = self._entries()
        peers = directory_of(entries).peers
        granted = {name: peer.trust_domain for name, peer in peers.items() if peer.may_call(target)}
        datacenter = callers_by_domain(roots.json["TrustDomain"], granted).get(caller.trust_domain)
        if datacenter is None:
            reason = f"Identity from an external trust domain: {caller.trust_domain}"
            return self._answer(
                AuthorizeJson(Authorized=False, Reason=reason), roots.index, options
            )
        found = await self._intentions(target, token)
        covering = [it for it in found if localised(entries, it.source_peer) in ("", datacenter)]
        return self._answer(judge(caller, target, covering), roots.index, options)

    def _answer(self, body: Any, index: int, options: ReadOptions) -> web.Response:
        return web.Response(
            body=json.dumps(body, pretty=options.pretty),
            content_type="application/json",
            headers={
                "X-Consul-Index": str(index),
                "X-Consul-KnownLeader": "true",
                "X-Consul-LastContact": "0",
                "X-Cache": "HIT",
                "Age": str(round(self._certificates.age_s())),
            },
        )

    async def _intentions(self, target: str, token: str) -> list[MatchedIntention]:
        """Return the intentions for calls to a service; the last known ones if no server answers.

        Args:
            target: The service.
            token: Token of the caller.

        Raises:
            RaftregError: None are known, and no server answers.
        """
        params = {"by": "destination", "name": target, "peers": ""}
        try:
            response = await self._client.request(
                "GET",
                MATCH_PATH,
                params=params,
                headers={TOKEN_HEADER: token},
                deadline_s=DEADLINE_S,
            )
        except Forbidden:
            raise
        except RaftregError:
            if (known := self._known.get(target)) is None:
                raise
            return known
        found: list[MatchedIntention] = response.json(dict[str, list[MatchedIntention]])[target]
        self._known.put(target, found)
        return found


def judge(caller: ServiceIdentity, target: str, covering: list[MatchedIntention]) -> AuthorizeJson:
    """Decide if a caller may connect. Without a matching intention it may.

    An intention with permissions refuses the connection, as it decides about single requests.

    Args:
        caller: Identity in the caller's certificate.
        target: The service that is called.
        covering: Intentions of the target for the caller's datacenter, highest precedence first.
    """
    for each in covering:
        if each.source_name == WILDCARD or fold(each.source_name) == fold(caller.service):
            source = caller_text(f"default/{each.source_name}", each.source_peer)
            pair = f"{source} => default/{each.destination_name}"
            what = each.action.upper() or "by PERMISSIONS, which decide request by request"
            reason = f"Matched intention: {what} {pair} (ID: {each.id}, Precedence: "
            return AuthorizeJson(
                Authorized=each.action == "allow", Reason=f"{reason}{each.precedence})"
            )
    return AuthorizeJson(
        Authorized=True, Reason=f"Default behavior configured by ACLs: no intention of {target}"
    )


def _wait_s(options: ReadOptions) -> float:
    return options.wait_s if options.index else 0.0
