"""The join of two datacenters. Each side checks the other before the invitation is used."""

import hmac
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Final

import msgspec
from aiohttp import web
from msgspec.structs import replace

from raftreg.client import RegistryClient
from raftreg.client.failures import transient
from raftreg.client.tls import ClientTls, TlsOptions
from raftreg.config.authority import AUTHORITY_FILE_BYTES_MAX
from raftreg.core.access.invitations import Invitation, InvitationCreate, invitation_id
from raftreg.core.access.records import Mode, hash_secret
from raftreg.core.changes import fold
from raftreg.core.datacenters import writes
from raftreg.core.datacenters.directory import directory_of
from raftreg.core.datacenters.records import NAME_PATTERN, Datacenter, DatacenterAdd, Terms
from raftreg.core.history.origin import Actor
from raftreg.core.mesh.connect_ca import SecretText
from raftreg.core.results import Refused, quoted
from raftreg.errors import (
    ConfigurationError,
    Conflict,
    Forbidden,
    InvalidRequest,
    NotFound,
    RaftregError,
    Rejected,
)
from raftreg.http.access.permissions import PUBLIC
from raftreg.http.error_responses import NoPathToDatacenter
from raftreg.http.operation import internal_route, route
from raftreg.http.reply import Reply
from raftreg.http.request_body import body_as
from raftreg.schema.access.joining import CA_PATH, InvitationJson, Word, parse_word
from raftreg.schema.datacenters import (
    INVITE_PATH,
    JOIN_PATH,
    DatacenterInviteBody,
    DatacenterJoinBody,
    DatacenterJoinedJson,
)
from raftreg.schema.servers import IDENTITY_PATH, Identity
from raftreg.server.access.base import WRITE, AclEndpoints
from raftreg.server.access.invitations import invitation_json, new_word
from raftreg.server.context import Context
from raftreg.server.datacenters.protocol import (
    ADMIT_PATH,
    CONNECT_S,
    MESSAGE_BYTES_MAX,
    Admit,
    Offer,
    reason_of,
    tls_for,
)
from raftreg.server.datacenters.remote import checked_trust
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.datacenters.routes import policy_ids
from raftreg.server.history.actors import actor_of
from raftreg.server.mesh.certificate_issuer import CertificateIssuer
from raftreg.server.writes import RefusedByRules
from raftreg.tls.fingerprints import with_sha256

TTL_MS: Final = 3_600_000
#: Time for the first contact with the other side.
REACH_S = 6.0


class DatacenterUnreachable(RaftregError):
    """One side of a join can't reach the other."""

    code = "datacenter_unreachable"
    http_status = 500


class DatacenterJoins(AclEndpoints):
    """Endpoints of `raftreg datacenter invite` and `join`."""

    def __init__(
        self, context: Context, remotes: Remotes, issuer: CertificateIssuer, rng: Random
    ) -> None:
        super().__init__(context)
        self._remotes, self._issuer, self._rng = remotes, issuer, rng

    @route(
        f"PUT {INVITE_PATH}",
        needs=WRITE,
        body=DatacenterInviteBody,
        body_required=False,
        answer=InvitationJson,
        also={409: "this cluster is not secure, or has another public name"},
    )
    async def invite(self, request: web.Request) -> Reply:
        """Creates an invitation for another datacenter."""
        context, own = self._context, self._remotes.own
        body = await body_as(request, DatacenterInviteBody)
        terms = _replacing(await self._terms(request, body), body, self._replaced(body))
        secret, now_ms = bytes.fromhex(context.new_id().replace("-", "")), self._now_ms()
        word = Word(False, own.addresses(terms), context.settings.server_name, b"", secret)
        if own.has_https:
            word = new_word(context.settings, word.addresses, secret, server=False)
        row = Invitation(
            secret_hash=hash_secret(secret.hex()),
            uses_max=1,
            services=terms.services,
            may_replace=terms.replaces,
            datacenter=terms,
            created_ms=now_ms,
            expires_ms=now_ms + TTL_MS,
        )
        await context.writes.propose(InvitationCreate(invitation=row), actor_of(request))
        text = replace(word, datacenter=terms.name).text()
        return Reply(msgspec.json.encode(invitation_json(row, now_ms, text)))

    @route(
        f"PUT {JOIN_PATH}",
        needs=WRITE,
        body=DatacenterJoinBody,
        answer=DatacenterJoinedJson,
        also={403: "the invitation is not valid", 409: "a name is taken, or a side is not secure"},
    )
    async def join(self, request: web.Request) -> Reply:
        """Joins the datacenter of an invitation; a repetition resumes an interrupted join."""
        body = await body_as(request, DatacenterJoinBody)
        word = _word(body.invitation)
        terms = _replacing(await self._terms(request, body), body, word.datacenter)
        terms = writes.terms_for(self._context.machine.state, terms, word.datacenter)
        admit = Admit(
            offer=await self._offer(terms),
            invitation=word.secret.hex(),
            sends=self._secret(b"sends" + word.secret),
            accepts=self._secret(b"accepts" + word.secret),
            dry_run=True,
        )
        async with self._client(word.addresses, await self._pinned(word, terms), terms) as client:
            for step in (admit, replace(admit, dry_run=False)):
                offer = await _ask(client, step, word)
                row = self._row(offer, terms, admit.invitation, admit.sends, admit.accepts)
                self._check(command := DatacenterAdd(row=row, setting=self._datacenter))
        await self._context.writes.propose(command, actor_of(request))
        with suppress(NoPathToDatacenter):  # a large catalog takes longer
            await self._remotes.copy_of(row.name)
        terms = self._context.machine.state.datacenters.get(row.name, row).terms
        joined = DatacenterJoinedJson(
            name=terms.name,
            other=row.name,
            services_here=terms.services,
            services_there=offer.services,
        )
        return Reply(msgspec.json.encode(joined))

    @internal_route(f"PUT {ADMIT_PATH}", needs=PUBLIC)
    async def admit(self, request: web.Request) -> Reply:
        """Add the datacenter that has an invitation. A refusal makes no log entry."""
        admit = await body_as(request, Admit)
        await self._context.reads.read_index()
        state, name = self._context.machine.state, admit.offer.profile.name
        if writes.has_joined(state, name, hash_secret(admit.sends)):
            return Reply(msgspec.json.encode(await self._offer(state.datacenters[name].terms)))
        invitation, now_ms = hash_secret(admit.invitation), self._now_ms()
        terms = writes.terms_of(state, invitation, now_ms)
        if isinstance(terms, Refused):
            raise RefusedByRules(terms)
        terms = writes.terms_for(state, terms, name)
        offer = await self._offer(terms)
        row = self._row(admit.offer, terms, admit.invitation, admit.accepts, admit.sends)
        command = DatacenterAdd(
            row=row, setting=self._datacenter, invitation=invitation, now_ms=now_ms
        )
        self._check(command)
        if admit.dry_run:
            await self._call_back(row)
        else:
            actor = Actor(token=f"invitation {row.id}", address=request.remote or "")
            await self._context.writes.propose(command, actor)
        return Reply(msgspec.json.encode(offer))

    async def _terms(self, request: web.Request, body: DatacenterInviteBody) -> Terms:
        """Return the terms of this side. Raises `Conflict` or `InvalidRequest`."""
        await self._read(request)
        state, own = self._context.machine.state, self._remotes.own
        name = fold(body.name or directory_of(state.config).name or self._datacenter)
        if not re.match(NAME_PATTERN, name):
            raise InvalidRequest(f"{quoted(name)} can't be used in DNS: choose a name with --as")
        if not body.insecure and not (own.has_https and self.table.settings.mode is Mode.ENFORCE):
            raise Conflict(
                f"{name} needs enforced access control, and HTTPS with a ca_file and without "
                "verify_client. To join open clusters, run both commands with --insecure"
            )
        if refused := writes.rename_refusal(state, name):
            raise RefusedByRules(refused)
        terms = Terms(
            name=name,
            services=body.services or (),
            policies=policy_ids(self.table, body.policies or ()),
            addresses=body.addresses,
            replaces=bool(
                (body.replace or body.replaces) and self._context.machine.state.datacenters
            ),
            insecure=body.insecure,
        )
        if not own.addresses(terms):
            raise Conflict(f"the API of {name} listens only on loopback: use --address")
        return terms

    def _replaced(self, body: DatacenterInviteBody) -> str:
        """Return the datacenter that an invitation may replace; "" if there is none.

        Raises:
            Conflict, NotFound: The body does not name one joined datacenter.
        """
        state, name = self._context.machine.state, fold(body.replaces)
        if name and name not in state.datacenters:
            raise NotFound(f"no datacenter {quoted(name)}: see `raftreg datacenter list`")
        if body.replace and not name and len(state.datacenters) > 1:
            raise Conflict(
                "with --replace alone, the holder could take the place of any joined datacenter: "
                "use --replaces NAME"
            )
        return name or (next(iter(state.datacenters)) if len(state.datacenters) == 1 else "")

    async def _offer(self, terms: Terms) -> Offer:
        await self._issuer.ensure()
        await self._remotes.own.read_cas()
        profile, index = self._remotes.own.get(terms), self._context.machine.state.index
        return Offer(profile=profile, index=index, services=terms.services, insecure=terms.insecure)

    def _secret(self, purpose: bytes) -> str:
        """Derive a secret, so that any server of this cluster, and no other, can resume a join."""
        key = self._issuer.state.roots[-1].key.value
        return hmac.new(key.encode(), purpose, "sha256").hexdigest()[:32]

    def _row(
        self, offer: Offer, terms: Terms, invitation: str, sends: str, accepts: str
    ) -> Datacenter:
        """Return the row for the other side. Raises `Conflict` or `InvalidRequest`."""
        if offer.insecure != terms.insecure:
            raise Conflict("run both commands with --insecure, or neither")
        return Datacenter(
            id=invitation_id(hash_secret(invitation)),
            profile=offer.profile,
            index=offer.index,
            trusted=checked_trust(offer.profile, terms, self._context),
            terms=terms,
            secret=SecretText(sends),
            secret_hash=hash_secret(accepts),
        )

    def _check(self, command: DatacenterAdd) -> None:
        state, row = self._context.machine.state, command.row
        is_new = not writes.has_joined(state, row.name, row.secret_hash)
        if is_new and (refused := writes.add_refusal(state, command)):
            raise RefusedByRules(refused)

    async def _pinned(self, word: Word, terms: Terms) -> ClientTls:
        """Get the CA that an invitation names. No secret is sent.

        Raises:
            Conflict, Forbidden, DatacenterUnreachable: No server can be verified.
        """
        if not word.ca_sha256:
            if not terms.insecure:
                raise Conflict("run both commands with --insecure, or neither")
            return tls_for("", "")
        async with self._client(word.addresses, TlsOptions(verify=False), terms) as client:
            offered = await client.request("GET", CA_PATH, body_bytes_max=AUTHORITY_FILE_BYTES_MAX)
        if not (ca := with_sha256(offered.body, word.ca_sha256)):
            raise Forbidden(
                f"{offered.address} has another CA than the invitation names. It did not get the "
                "secret; check whether a proxy answers in the server's place"
            )
        return tls_for(ca.decode(), word.server_name)

    async def _call_back(self, row: Datacenter) -> None:
        """Check that this side reaches the joining one. Raises `DatacenterUnreachable`."""
        profile = row.profile
        tls = tls_for(profile.cas, profile.server_name)
        async with self._client(profile.addresses, tls, row.terms) as client:
            found = await client.request("GET", IDENTITY_PATH, body_bytes_max=MESSAGE_BYTES_MAX)
            if found.json(Identity).cluster != profile.lineage:
                raise NotFound("another cluster answers there")

    @asynccontextmanager
    async def _client(
        self, addresses: Sequence[str], tls: ClientTls | TlsOptions, terms: Terms
    ) -> AsyncIterator[RegistryClient]:
        """Give a client for the other side, whose failures raise `DatacenterUnreachable`."""
        try:
            async with RegistryClient(
                addresses,
                token="",
                tls=tls,
                timeout_s=REACH_S,
                attempt_timeout_s=CONNECT_S,
                hedges=1,
                connect_timeout_s=CONNECT_S,
                clock=self._context.clock,
                rng=self._rng,
            ) as client:
                yield client
        except RaftregError as error:
            if not transient(error) and not isinstance(error, NotFound | ConfigurationError):
                raise
            raise DatacenterUnreachable(
                f"{terms.name} can't reach {', '.join(addresses)}: open the port, or use "
                f"--address ({reason_of(error)})"
            ) from error


def _replacing(terms: Terms, body: DatacenterInviteBody, name: str) -> Terms:
    """Limit `replaces` to a name, whose grants then stay unless the body has new ones."""
    if not terms.replaces or not name:
        return terms
    services, policies = body.services is None, body.policies is None
    return replace(terms, replaced=name, keeps_services=services, keeps_policies=policies)


async def _ask(client: RegistryClient, admit: Admit, word: Word) -> Offer:
    """Send a step of a join. The other side may first wait `REACH_S` for this one."""
    try:
        response = await client.request(
            "PUT", ADMIT_PATH, json=admit, deadline_s=2 * REACH_S, body_bytes_max=MESSAGE_BYTES_MAX
        )
    except Rejected as error:
        raise DatacenterUnreachable(reason_of(error)) from error
    offer: Offer = response.json(Offer)
    if offer.profile.name != word.datacenter:
        raise Conflict(f"{offer.profile.name} has another name than its invitation says")
    return offer


def _word(text: str) -> Word:
    try:
        word = parse_word(text)
    except ConfigurationError as error:
        raise InvalidRequest(error.message) from error
    if not word.datacenter:
        raise InvalidRequest("this invitation is for `raftreg join`, not for a datacenter")
    return word
