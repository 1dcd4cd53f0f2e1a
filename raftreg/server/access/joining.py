"""/v1/acl/join and /v1/acl/hosts: a host or person uses an invitation, and gives tokens back."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec
import structlog
from aiohttp import web

from raftreg.config.authority import AUTHORITY_FILE_BYTES_MAX, HTTPS_CA, read_authority
from raftreg.config.text_files import read_bytes
from raftreg.core.access.builtin import HOST_SESSIONS
from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.host_tokens import (
    accessors_of,
    host_admit,
    is_of_person,
    person_accessor,
    person_admit,
)
from raftreg.core.access.invitation_writes import admit_refusal, invitation_with, unknown_invitation
from raftreg.core.access.invitations import Invitation, invitation_id
from raftreg.core.access.records import MANAGEMENT_ID, AclToken, hash_secret
from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import fold
from raftreg.core.history.origin import Actor
from raftreg.core.results import quoted
from raftreg.errors import Conflict, RaftregError
from raftreg.http.access.permissions import (
    BY_HANDLER,
    PUBLIC,
    Need,
    PermissionDenied,
    authorization_of,
)
from raftreg.http.operation import PLAIN, route
from raftreg.http.params import DEFAULT_READ
from raftreg.http.reply import FALSE, TEXT, TRUE, Reply
from raftreg.http.request_body import body_as
from raftreg.problems import Problem
from raftreg.problems.thresholds import Failures
from raftreg.schema.access.joining import (
    CA_PATH,
    HOSTS_PATH,
    JOIN_PATH,
    SERVERS_PATH,
    JoinBody,
    Welcome,
)
from raftreg.server.access.base import AclEndpoints, acl_route
from raftreg.server.access.invitations import ca_of, check_can_admit, https_addresses
from raftreg.server.access.recent_counts import RecentCounts
from raftreg.server.context import Context
from raftreg.server.writes import RefusedByRules
from raftreg.tls.authority import certificates_only
from raftreg.tls.rotation import rotation_of

#: Hosts join rarely, and try only once.
_QUIET_S: Final = 300.0

_log = structlog.get_logger(__name__)


class TooManyRefusals(RaftregError):
    """An address has sent too many unknown secrets."""

    code = "too_many_refusals"
    http_status = 429


class Joining(AclEndpoints):
    """Endpoints for `raftreg join` and `raftreg leave`."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._refusals = RecentCounts(context.clock.monotonic)
        #: By `_admitted`, so that a join at any server ends the series.
        self._failures = Failures[int](context.clock.monotonic, _QUIET_S)

    def problems(self) -> Iterator[Problem]:
        """Yield a problem while several hosts are refused, and none is admitted."""
        if cause := self._failures.lasting().get(self._admitted()):
            yield Problem(
                "joins_failing",
                f"Server {self._context.settings.node} keeps refusing new hosts: {cause}.",
                "Compare their invitation with `sudo raftreg invite list --all`. The log names "
                "the hosts as join_refused.",
            )

    def _admitted(self) -> int:
        return sum(row.uses for row in self._context.machine.state.invitations.values())

    @route(f"GET {CA_PATH}", needs=PUBLIC, answer=PLAIN)
    async def ca(self, request: web.Request) -> Reply:
        """Returns the CAs of the servers' certificates, and the former ones."""
        del request
        settings = self._context.settings
        former = rotation_of(read_authority(settings.authority_dir, settings.data_dir)).history
        return Reply(certificates_only(ca_of(settings)) + former, 200, TEXT)

    @route(f"GET {SERVERS_PATH}", needs=PUBLIC, answer=list[str])
    async def servers(self, request: web.Request) -> Reply:
        """Returns the HTTPS addresses of the servers, that of this server first."""
        del request
        await self._context.reads.ready(DEFAULT_READ)  # a server that is cut off has an old list
        return Reply(msgspec.json.encode(https_addresses(self._context)))

    @acl_route(
        f"PUT {JOIN_PATH}",
        needs=PUBLIC,
        body=JoinBody,
        answer=Welcome,
        also={
            403: "the invitation is unknown, or no longer valid",
            409: "the name is taken",
            429: "too many unknown invitations from this address",
        },
    )
    async def join(self, request: web.Request) -> Reply:
        """Joins a host or a person to the cluster with an invitation."""
        # A refusal makes no log entry.
        body, client = await body_as(request, JoinBody), request.remote or ""
        # Hosts behind one address must not lock each other out, and no secret can be guessed.
        if self._refusals.is_full(client) and not (self._token(body) or self._invitation(body)):
            raise TooManyRefusals(f"too many refused invitations from {client}: wait a minute")
        await self._context.reads.ready(DEFAULT_READ)
        if self._token(body):
            is_server = body.node is not None and self._is_server(body.node)
        else:
            try:
                is_server = await self._admit(body, client)
            except (RefusedByRules, Conflict) as error:
                if error.code != "too_many":  # a full table has its own problem
                    self._failures.note(self._admitted(), error.message, client)
                if self._refusals.add(client):
                    node = body.node or ""
                    _log.warning("join_refused", client=client, node=node, reason=error.message)
                raise
        return Reply(msgspec.json.encode(self._welcome(body, server=is_server)))

    def _token(self, body: JoinBody) -> AclToken | None:
        """Return the token of a host or person that was admitted before."""
        token = self.table.token_with(hash_secret(body.token))
        person = person_accessor(invitation_id(hash_secret(body.secret)))
        own = accessors_of(body.node)[0] if body.node else person
        return token if token is not None and token.accessor == own else None

    def _is_server(self, node: str) -> bool:
        """Return whether a host has the token of a server."""
        token = self.table.tokens.get(accessors_of(node)[0])
        return token is not None and MANAGEMENT_ID in token.grants.policies

    def _invitation(self, body: JoinBody) -> Invitation | None:
        return invitation_with(self._context.machine.state, hash_secret(body.secret))

    async def _admit(self, body: JoinBody, client: str) -> bool:
        """Admit a new host or person, or check that it would be; return whether it is a server.

        Raises:
            RefusedByRules, Conflict: It is not admitted.
        """
        context, invitation = self._context, self._invitation(body)
        if invitation is None:
            raise RefusedByRules(unknown_invitation())
        node, now_ms = body.node, self._now_ms()
        command = (
            host_admit(invitation, node, body.token, now_ms)
            if node
            else person_admit(invitation, body.token, now_ms)
        )
        if refused := admit_refusal(context.machine.state, command):
            raise RefusedByRules(refused)
        servers = {fold(server.name) for server in context.replica.status().servers}
        if node and not invitation.server and (self._is_server(node) or fold(node) in servers):
            raise Conflict(f"{quoted(node)} is a server's name: choose another with --node")
        check_can_admit(context.settings, server=invitation.server)
        if not body.dry_run:
            actor = Actor(token=f"invitation {invitation.id}", address=client)
            await context.writes.propose(command, actor)
            log = _log.bind(client=client, invitation=invitation.id)
            if node:
                log.info("host_admitted", node=node)
            else:
                log.info("person_admitted", user=invitation.user)
        return invitation.server

    def _welcome(self, body: JoinBody, *, server: bool) -> Welcome:
        context, settings = self._context, self._context.settings
        files, key = {HTTPS_CA: certificates_only(ca_of(settings))}, b""
        if server and not body.dry_run:
            files |= read_authority(settings.authority_dir, settings.data_dir)
            if settings.encrypt_key_file:
                key = read_bytes(Path(settings.encrypt_key_file), AUTHORITY_FILE_BYTES_MAX)
        return Welcome(
            server=server,
            datacenter=settings.datacenter,
            domain=settings.dns.domain,
            https=https_addresses(context),
            raft=tuple(each.address for each in context.replica.status().servers if server),
            files=files,
            encrypt_key=key,
            has_key=server and bool(settings.encrypt_key_file),
            has_other_terms=self._has_other_terms(body),
        )

    def _has_other_terms(self, body: JoinBody) -> bool:
        """Return whether a host has other services than another invitation, or keys without it."""
        token, row = self._token(body), self._invitation(body)
        if not (token and row and body.node) or token.origin.invitation == row.id:
            return False
        own = host_admit(row, body.node, body.token, 0).token.grants.policies[0]
        has_keys = any(each.template == HOST_SESSIONS for each in token.grants.templated_policies)
        return own not in token.grants.policies or (has_keys and not row.keys)

    @acl_route(f"DELETE {JOIN_PATH}", needs=BY_HANDLER, answer=bool)
    async def leave(self, request: web.Request) -> Reply:
        """Deletes the token of the request, which a person got by an invitation."""
        await self._read(request)
        caller = authorization_of(request).principal
        token = None if caller is None else self.table.tokens.get(caller.accessor)
        if token is None or not is_of_person(token):
            raise PermissionDenied("Permission denied: this is not the token of an invited person")
        await self._context.writes.run(request, AclTokenDelete(accessors=(token.accessor,)))
        return Reply(TRUE)

    @acl_route(
        f"DELETE {HOSTS_PATH}/{{node}}", needs=Need(Resource.NODE, Level.WRITE, "node"), answer=bool
    )
    async def revoke(self, request: web.Request) -> Reply:
        """Deletes the tokens that a host got when it joined; false if it has none.

        Deleting the tokens of a server also needs `acl:write`.
        """
        await self._read(request)
        node = request.match_info["node"]
        if self._is_server(node):
            authorization_of(request).require(Resource.ACL, "", Level.WRITE)
        command = AclTokenDelete(accessors=accessors_of(node))
        outcome = await self._context.writes.run(request, command)
        return Reply(TRUE if outcome.result else FALSE)
