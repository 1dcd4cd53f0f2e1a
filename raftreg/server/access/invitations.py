"""/v1/acl/invitations: an operator creates, lists and revokes invitations."""

import math
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from raftreg.config import ServerSettings
from raftreg.config.authority import HTTPS_CA_KEY, RAFT_CA_KEY, current_ca, read_authority, read_pem
from raftreg.core.access.invitations import (
    Invitation,
    InvitationCreate,
    InvitationRevoke,
    PersonTerms,
)
from raftreg.core.access.records import hash_secret
from raftreg.core.levels import PEOPLE
from raftreg.core.results import quoted
from raftreg.errors import Conflict, InvalidRequest, NotFound
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_body import body_as
from raftreg.schema.access.joining import (
    ADDRESSES_MAX,
    INVITATIONS_PATH,
    InvitationJson,
    InviteBody,
    Word,
)
from raftreg.server.access.base import MISSING, READ, WRITE, AclEndpoints, acl_route
from raftreg.server.access.people import with_rights, with_token
from raftreg.server.access.problems import server_addresses, servers_left
from raftreg.server.cluster.server_list import listed_servers
from raftreg.server.context import Context
from raftreg.server.history.actors import actor_of
from raftreg.tls.authority import issuer_sha256

AGENT_TTL_S: Final = 24 * 3600.0
SERVER_TTL_S: Final = 3600.0
_BY_HAND: Final = 'see "A cluster that was set up by hand" in docs/operations/joining.md'


class Invitations(AclEndpoints):
    """Endpoints of invitations."""

    @acl_route(
        f"PUT {INVITATIONS_PATH}",
        needs=WRITE,
        body=InviteBody,
        body_required=False,
        answer=InvitationJson,
        also={409: "the settings of this server permit no such invitation"},
    )
    async def create(self, request: web.Request) -> Reply:
        """Creates an invitation for `raftreg join`.

        This response is the only one that has the invitation itself.
        """
        # A repeated request makes another invitation: the first secret is gone.
        body = await body_as(request, InviteBody)
        _check_terms(body)
        await self._read(request)
        settings = self._context.settings
        check_can_admit(settings, server=body.server)
        secret = bytes.fromhex(self._context.new_id().replace("-", ""))
        servers = https_addresses(self._context)
        addresses = body.addresses or servers
        word = new_word(settings, addresses, secret, server=body.server)
        word = msgspec.structs.replace(
            word, is_exclusive=bool(body.addresses), user=body.user or ""
        )
        row = with_rights(new_invitation(body, secret, self._now_ms()), body, self.table)
        if row.person != PersonTerms():  # a lower level drops them, which would give all rights
            await self._context.writes.require_level(PEOPLE)
        if set(addresses) <= set(servers):
            row = msgspec.structs.replace(row, addresses=addresses)
        await self._context.writes.propose(InvitationCreate(invitation=row), actor_of(request))
        shown = invitation_json(row, row.created_ms, word.text())
        return Reply(msgspec.json.encode(with_token(shown, row, self.table, 0)))

    @acl_route(f"GET {INVITATIONS_PATH}", needs=READ, answer=list[InvitationJson])
    async def list_all(self, request: web.Request) -> Reply:
        """Lists the invitations, also those that are no longer valid."""
        await self._read(request)
        rows, now_ms = self._context.machine.state.invitations.values(), self._now_ms()
        holders: defaultdict[str, list[str]] = defaultdict(list)
        for token in self.table.tokens.values():
            holders[token.origin.invitation].append(token.origin.holder)
        context = self._context
        servers = server_addresses(context.replica.status(), context.machine.state.catalog)
        listed, time_ms = [], context.replica.cluster_time_ms()
        for row in rows:
            shown = invitation_json(row, now_ms, "", holders[row.id], servers_left(row, servers))
            listed.append(with_token(shown, row, self.table, time_ms))
        return Reply(msgspec.json.encode(listed))

    @acl_route(f"DELETE {INVITATIONS_PATH}/{{id}}", needs=WRITE, answer=bool, also=MISSING)
    async def revoke(self, request: web.Request) -> Reply:
        """Revokes an invitation; hosts that have used it stay, and a person loses the token."""
        await self._read(request)
        wanted = request.match_info["id"].lower()
        if wanted not in self._context.machine.state.invitations:
            raise NotFound(f"no invitation {quoted(wanted)}: `raftreg invite list` shows the ids")
        await self._context.writes.run(request, InvitationRevoke(id=wanted))
        return Reply(TRUE)


def _check_terms(body: InviteBody) -> None:
    """Refuse a term that the invitation would ignore. Raises `InvalidRequest`."""
    is_narrowed = body.services or not body.keys
    if body.server and is_narrowed:
        raise InvalidRequest("a server may register any service: leave out Services and Keys")
    if body.user and (is_narrowed or body.server or body.may_replace or body.uses not in (None, 1)):
        raise InvalidRequest("an invitation for a user has one use, and no terms for hosts")
    if (body.names_rights or body.token_ttl_s) and not body.user:
        raise InvalidRequest("only an invitation for a user has rights, or an end of its token")


def new_invitation(body: InviteBody, secret: bytes, now_ms: int) -> Invitation:
    """Return the row of a new invitation, with the defaults for what the body leaves open."""
    ttl_s = (SERVER_TTL_S if body.server else AGENT_TTL_S) if body.ttl_s is None else body.ttl_s
    for_agents = not (body.server or body.user)
    return Invitation(
        secret_hash=hash_secret(secret.hex()),
        server=body.server,
        uses_max=int(not for_agents) if body.uses is None else body.uses,
        services=body.services,
        may_replace=body.may_replace or body.server,
        keys=body.keys and for_agents,
        user=body.user or "",
        read_only=body.read_only,
        created_ms=now_ms,
        expires_ms=now_ms + math.ceil(ttl_s * 1000) if ttl_s else 0,
    )


def new_word(
    settings: ServerSettings, addresses: tuple[str, ...], secret: bytes, *, server: bool
) -> Word:
    """Return an invitation as a host gets it. See `issuer_sha256` for the error."""
    ca_sha256 = issuer_sha256(ca_of(settings), read_pem(Path(settings.tls.cert_file)) or b"")
    return Word(server, addresses, settings.server_name, ca_sha256, secret)


def invitation_json(
    row: Invitation,
    now_ms: int,
    word: str = "",
    used_by: Iterable[str] = (),
    servers: tuple[str, ...] | None = None,
) -> InvitationJson:
    """Return an invitation as the API shows it."""
    return InvitationJson(
        id=row.id,
        status=row.standing(now_ms).value,
        server=row.server,
        uses=row.uses,
        uses_max=row.uses_max,
        services=row.services,
        may_replace=row.may_replace,
        expires=row.expires_ms / 1000,
        invitation=word,
        keys=row.keys,
        user=row.user,
        read_only=row.read_only,
        used_by=tuple(sorted(used_by)),
        datacenter=row.datacenter.name if row.datacenter else "",
        servers=servers,
        replaces=row.datacenter.replaced if row.datacenter else "",
    )


def check_can_admit(settings: ServerSettings, *, server: bool) -> None:
    """Check that the settings of this server let an invited host work.

    Raises:
        Conflict: They don't; the text names the setting.
    """
    lacks = ""
    if not settings.public_https or not settings.tls.ca_file:
        lacks = "an HTTPS port that other hosts reach, and ca_file in [tls]"
    elif settings.tls.verify_client:
        lacks = "verify_client = false in [tls], since invited hosts have a token, no certificate"
    elif server:
        needed = [HTTPS_CA_KEY] if settings.encrypt_key_file else [HTTPS_CA_KEY, RAFT_CA_KEY]
        if missing := sorted(needed - read_authority(settings.authority_dir).keys()):
            lacks = f"an authority_dir with {' and '.join(missing)} to admit a server"
    if lacks:
        raise Conflict(f"server {settings.node} needs {lacks}: {_BY_HAND}")


def ca_of(settings: ServerSettings) -> bytes:
    """Return the certificates by which hosts verify the servers; empty if there are none."""
    if not settings.tls.ca_file:
        return b""
    return read_pem(current_ca(Path(settings.tls.ca_file), Path(settings.data_dir))) or b""


def https_addresses(context: Context) -> tuple[str, ...]:
    """Return "host:port" of the HTTPS listeners of all servers, that of this server first."""
    listed = listed_servers(context.replica.status(), context.machine.state.catalog)
    urls = (context.settings.public_https, *(server.https for server in listed))
    found = dict.fromkeys(url.removeprefix("https://") for url in urls if url)
    return tuple(found)[:ADDRESSES_MAX]
