"""/v1/connect/ca: the certificate authority of the mesh, which also signs for agents.

https://developer.hashicorp.com/consul/api-docs/connect/ca
"""

import datetime
from collections.abc import Mapping
from types import MappingProxyType
from typing import Annotated, Any, Final, Literal, NotRequired, TypedDict, cast

from aiohttp import web
from msgspec import Meta as Limits

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.config.entries.common import Duration
from raftreg.core.mesh.connect_ca import Authority, Root
from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, PUBLIC, UNCHECKED, Need, authorization_of
from raftreg.http.operation import Param, Raw, internal_route, route
from raftreg.http.params import Consistency, parse_bool
from raftreg.http.reply import TEXT, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.certificate_json import LeafJson, RootJson, RootsJson
from raftreg.schema.json import dumps
from raftreg.server.access.absent_hosts import wait_for_return
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.history.actors import actor_of
from raftreg.server.mesh.certificate_issuer import CertificateIssuer
from raftreg.server.mesh.certificates import (
    PEM_BYTES_MAX,
    import_root,
    key_ids,
    new_root,
    requested_service,
)

CSR_BYTES_MAX = 16 * 1024
LEAF_TTL_MIN_S = 60.0
LEAF_TTL_MAX_S = 366 * 24 * 3600.0
ROOT_TTL_MIN_S = 3600.0
ROOT_TTL_MAX_S = 100 * 366 * 24 * 3600.0
#: Consul's settings that have no effect here, with Consul's defaults.
_PASSIVE: Final = MappingProxyType(
    {
        "IntermediateCertTTL": "8760h",
        "RotationPeriod": "2160h",
        "CSRMaxPerSecond": None,
        "CSRMaxConcurrent": None,
    }
)
_PEM = Raw("application/pem-certificate-chain")
_Pem = Annotated[str, Limits(max_length=PEM_BYTES_MAX)]


class AuthoritySettings(TypedDict, total=False):
    """Settings of the built-in certificate authority."""

    LeafCertTTL: Duration
    RootCertTTL: Duration
    IntermediateCertTTL: Duration
    PrivateKey: _Pem
    RootCert: _Pem
    PrivateKeyType: Literal["", "ec"]
    PrivateKeyBits: Literal[0, 256, 384]
    RotationPeriod: Duration
    CSRMaxPerSecond: float
    CSRMaxConcurrent: int


class AuthorityBody(TypedDict, total=False):
    """Settings of the certificate authority.

    `Rotate` is not in Consul: it makes a new root with a new key.
    """

    Provider: Literal["", "consul"]
    Config: AuthoritySettings
    State: dict[str, Any] | None
    ForceWithoutCrossSigning: bool
    Rotate: bool
    CreateIndex: int
    ModifyIndex: int


class AuthorityShown(TypedDict):
    """Settings of the certificate authority, without private keys.

    Settings without effect are returned as they were written.
    """

    LeafCertTTL: str
    IntermediateCertTTL: NotRequired[str]
    RotationPeriod: NotRequired[str]
    CSRMaxPerSecond: NotRequired[float]
    CSRMaxConcurrent: NotRequired[int]
    RootCertTTL: str
    PrivateKeyType: str
    PrivateKeyBits: int


class AuthorityJson(TypedDict):
    """Provider and settings of the certificate authority."""

    Provider: str
    Config: AuthorityShown
    State: NotRequired[dict[str, str] | None]
    ForceWithoutCrossSigning: bool
    CreateIndex: int
    ModifyIndex: int


class ConnectAuthority(Endpoints):
    """Endpoints of the certificate authority.

    Args:
        context: The parts of the server.
        issuer: Signs certificates and replaces the root.
    """

    def __init__(self, context: Context, issuer: CertificateIssuer) -> None:
        super().__init__(context)
        self._issuer = issuer

    @route(
        "GET /v1/connect/ca/roots",
        needs=PUBLIC,
        reads=True,
        query=[Param("pem", "`true` or empty: return only the certificates, as PEM", bool)],
        answer=(RootsJson, _PEM),
    )
    async def roots(self, request: web.Request) -> Reply:
        """Lists the trusted root certificates.

        The first request creates the authority.
        """
        reading = ReadRequest(self._context, request)
        if reading.options.consistency is not Consistency.STALE:
            await self._issuer.ensure()
        found = await reading.find(reads.topics_authority(), reads.authority)
        pem = query_of(request).get("pem")
        if pem is not None and (not pem or parse_bool(pem, "pem")):
            body = "".join(root.certificate for root in found.value.roots).encode()
            return Reply(body, kind=_PEM.media.encode(), head=reading.head(found.index))
        return reading.reply(found.index, roots_json(found.value))

    @route(
        "GET /v1/connect/ca/configuration",
        needs=Need(Resource.OPERATOR, Level.READ),
        reads=True,
        answer=AuthorityJson,
    )
    async def configuration(self, request: web.Request) -> Reply:
        """Reads the settings of the certificate authority."""
        reading = ReadRequest(self._context, request)
        if reading.options.consistency is not Consistency.STALE:
            await self._issuer.ensure()
        found = await reading.find(reads.topics_authority(), reads.authority)
        return reading.reply(found.index, authority_json(found.value))

    @route(
        "PUT /v1/connect/ca/configuration",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        body=AuthorityBody,
        also={409: "the root was changed by another request at the same time"},
    )
    async def configure(self, request: web.Request) -> Reply:
        """Changes the settings of the certificate authority.

        A new root certificate with its key, another key size, or `Rotate` replace the active root.
        Previous roots stay trusted for twice `LeafCertTTL`.
        """
        body = convert(AuthorityBody, await json_body(request), Rules.WEAK)
        if body.get("State"):
            raise InvalidRequest(
                "Provider State is read-only. It must be omitted or identical to the current value"
            )
        settings = body.get("Config", {})
        leaf_ttl_s = _ttl(settings, "LeafCertTTL", LEAF_TTL_MIN_S, LEAF_TTL_MAX_S)
        root_ttl_s = _ttl(settings, "RootCertTTL", ROOT_TTL_MIN_S, ROOT_TTL_MAX_S)
        if bool(settings.get("PrivateKey")) != bool(settings.get("RootCert")):
            raise InvalidRequest("PrivateKey and RootCert belong together")
        rotate = body.get("Rotate", False)

        def next_root(active: Root) -> Root | None:
            return self._next_root(active, settings, root_ttl_s, rotate=rotate)

        passive: dict[str, Any] = {
            name: value for name, value in settings.items() if name in _PASSIVE
        }
        if "ForceWithoutCrossSigning" in body:
            passive["ForceWithoutCrossSigning"] = body["ForceWithoutCrossSigning"]
        await self._issuer.change(
            next_root,
            actor_of(request),
            leaf_ttl_s=leaf_ttl_s,
            root_ttl_s=root_ttl_s,
            passive=passive,
            request_id=self._context.writes.id_of(request),
        )
        return Reply(b"", kind=TEXT)

    @route(
        "PUT /v1/connect/ca/trust-domain",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        also={409: "the root was changed at the same time"},
    )
    async def change_domain(self, request: web.Request) -> Reply:
        """Makes a new trust domain with a new root.

        Not in Consul. All former certificates of the mesh become invalid at once.
        """
        request_id = self._context.writes.id_of(request)
        await self._issuer.change_domain(actor_of(request), request_id)
        return Reply(b"", kind=TEXT)

    def _next_root(
        self, active: Root, settings: AuthoritySettings, root_ttl_s: float, *, rotate: bool
    ) -> Root | None:
        """Return the new root that the settings ask for; None to keep the active one."""
        if settings.get("RootCert"):
            root = import_root(settings["RootCert"], settings["PrivateKey"], previous=active)
            if not root.not_before <= self._context.clock.wall() < root.not_after:
                period = f"{iso(root.not_before)} to {iso(root.not_after)}"
                raise InvalidRequest(f"RootCert is not valid now, but from {period}")
            others = self._context.machine.state.datacenters.values()
            if key_ids([root.certificate]) & key_ids(each.trusted for each in others):
                raise InvalidRequest("RootCert is a root of another datacenter: each needs its own")
            return None if root.id == active.id else root
        bits = settings.get("PrivateKeyBits") or active.key_bits
        if bits == active.key_bits and not rotate:
            return None
        authority = self._issuer.state
        return new_root(
            authority.cluster_id,
            now_s=self._context.clock.wall(),
            ttl_s=root_ttl_s or authority.root_ttl_s,
            bits=bits,
            previous=active,
        )

    @internal_route("PUT /v1/internal/connect/sign", needs=BY_HANDLER)
    async def sign(self, request: web.Request) -> Reply:
        """Sign the certificate of a service. The agent has made the private key."""
        body = await json_body(request, CSR_BYTES_MAX, "CSR")
        csr = body.get("CSR") if isinstance(body, dict) else None
        if not isinstance(csr, str):
            raise InvalidRequest("CSR must be set")
        await wait_for_return(request)
        access = authorization_of(request)
        if access is not UNCHECKED:
            access.require_identity(requested_service(csr))
        leaf = await self._issuer.sign(csr)
        index = self._context.machine.state.index
        out = LeafJson(
            SerialNumber=leaf.serial,
            CertPEM=leaf.certificate,
            Service=leaf.identity.service,
            ServiceURI=leaf.identity.uri,
            ValidAfter=iso(leaf.valid_after),
            ValidBefore=iso(leaf.valid_before),
            CreateIndex=index,
            ModifyIndex=index,
        )
        return Reply(dumps(out))


def _ttl(settings: Mapping[str, Any], field: str, low_s: float, high_s: float) -> float:
    """Parse a lifetime in seconds; 0 if it is not given."""
    text = settings.get(field, "")
    seconds = parse_duration(text) if text else 0.0
    if seconds and not low_s <= seconds <= high_s:
        raise InvalidRequest(
            f"{field} must be between {format_duration(low_s)} and {format_duration(high_s)}"
        )
    return seconds


def roots_json(authority: Authority) -> RootsJson:
    """Return the roots as JSON, without their private keys."""
    active = authority.active
    # The command that replaces a root adds the next one. Cluster time is no wall time, so the start
    # of the next root is shown as the time of the rotation.
    begins = {root.create_index: root.not_before for root in authority.roots}
    return RootsJson(
        ActiveRootID="" if active is None else active.id,
        TrustDomain=authority.trust_domain,
        Roots=[
            _root_json(root, authority.cluster_id, begins.get(root.modify_index, 0))
            for root in authority.roots
        ],
    )


def _root_json(root: Root, cluster_id: str, rotated_out_s: int) -> RootJson:
    """Return a root. `rotated_out_s` is 0 while the root is active, or if the time is unknown."""
    out = RootJson(
        ID=root.id,
        Name=root.name,
        SerialNumber=root.serial,
        SigningKeyID=root.signing_key_id,
        ExternalTrustDomain=cluster_id,
        NotBefore=iso(root.not_before),
        NotAfter=iso(root.not_after),
        RootCert=root.certificate,
        IntermediateCerts=[root.cross_signed] if root.cross_signed else None,
        Active=not root.rotated_out_ms,
        PrivateKeyType=root.key_type,
        PrivateKeyBits=root.key_bits,
        CreateIndex=root.create_index,
        ModifyIndex=root.modify_index,
    )
    if root.rotated_out_ms and rotated_out_s:
        out["RotatedOutAt"] = iso(rotated_out_s)
    return out


def authority_json(authority: Authority) -> AuthorityJson:
    """Return the settings as JSON, without private keys."""
    active = authority.active
    passive = {**_PASSIVE, **authority.passive}
    force = passive.pop("ForceWithoutCrossSigning", False)
    settings_json = {
        "LeafCertTTL": _brief(format_duration(authority.leaf_ttl_s)),
        "RootCertTTL": _brief(format_duration(authority.root_ttl_s)),
        "PrivateKeyType": "ec" if active is None else active.key_type,
        "PrivateKeyBits": 256 if active is None else active.key_bits,
        **{name: _brief(value) for name, value in passive.items() if value is not None},
    }
    return AuthorityJson(
        Provider="consul",
        Config=cast(AuthorityShown, settings_json),
        State=None,
        ForceWithoutCrossSigning=bool(force),
        CreateIndex=authority.created,
        ModifyIndex=authority.changed,
    )


def _brief(value: Any) -> Any:
    """Shorten a duration as Consul does in these settings: `72h`, not `72h0m0s`."""
    return value.removesuffix("0s").removesuffix("0m") if str(value).endswith("m0s") else value


def iso(seconds: int) -> str:
    """Format a time as in certificates: `2026-01-02T03:04:05Z`."""
    moment = datetime.datetime.fromtimestamp(seconds, datetime.UTC)
    return moment.isoformat().replace("+00:00", "Z")
