"""Requests to Consul's servers, for keys, locks and sessions that belong to Consul."""

from collections.abc import Iterable, Mapping, Sequence
from random import Random
from typing import Any, Final

from aiohttp import web
from msgspec.structs import replace

from raftreg.client import ANY_STATUS, RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.failures import classify, error_text, transient
from raftreg.client.http import TOKEN_HEADER, Response
from raftreg.client.options import ParamValue
from raftreg.client.records import TxnOutcome, txn_outcome
from raftreg.client.tls import TlsOptions
from raftreg.config import ConsulSettings, HttpLimits
from raftreg.durations import format_duration
from raftreg.errors import Forbidden, NotProposed, RaftregError, Rejected, UnknownOutcome
from raftreg.http.access.authorizer import AUTHORIZER
from raftreg.http.error_responses import TooManyWatches
from raftreg.http.reply import TEXT, Reply, header, json_reply
from raftreg.http.request_options import query_of
from raftreg.model import SERF_HEALTH, Session
from raftreg.runtime.clock import Clock

Json = dict[str, Any]
#: End of the name of a copied node, and its check instead of `serfHealth`
#: (`raftreg_cli.migration`).
_COPY: Final = "-raftreg"
_HOST_CHECK: Final = "host-alive"
#: Text of Consul for a session of an unknown node.
_NO_NODE: Final = b"Missing node registration"
#: Parameters that Consul must not get: it does not know them, or they are replaced.
_OWN_PARAMS: Final = frozenset({"token", "cached", "max_age", "index"})
#: Marks requests for Consul, which ignores it. Later raftreg's agent may have the address of a
#: server of Consul, and must not send such a request round in a circle.
FOR_CONSUL: Final = "raftreg-for-consul"
#: Secret of the anonymous token.
ANONYMOUS: Final = "anonymous"
#: Other connections to each server, for reads and for writes; see `ConsulSettings.watches_max`.
_CONNECTIONS_MAX: Final = 40
UNKNOWN: Final = (
    "this server does not know Consul's address: set addresses in the table [consul] of all servers"
)


class Watchers:
    """Sends blocking queries, each of which occupies a connection.

    Consul's servers accept few connections from one address, and writes need some, too.

    Args:
        clients: A client for each server.
        watches_max: Limit for the queries that wait at each server.
    """

    def __init__(self, clients: Iterable[RegistryClient], watches_max: int) -> None:
        self._waiting = dict.fromkeys(clients, 0)
        self._watches_max = watches_max
        self._failed: set[RegistryClient] = set()

    async def close(self) -> None:
        """Close all connections."""
        for client in self._waiting:
            await client.close()

    async def request(self, method: str, path: str, **options: Any) -> Response:
        """Send a query to the server with the fewest ones, or to another one if it fails.

        Raises:
            TooManyWatches: Too many wait at each server.
            RaftregError: No server could answer.
        """
        error: RaftregError = TooManyWatches(
            f"{self._watches_max} blocking queries wait at each server of Consul already"
        )
        for client in sorted(self._waiting, key=lambda c: (c in self._failed, self._waiting[c])):
            if self._waiting[client] >= self._watches_max:
                continue
            self._waiting[client] += 1
            try:
                response = await client.request(method, path, repeat_s=0.0, **options)
            except RaftregError as failure:
                if not transient(failure):
                    raise
                error = failure
                self._failed.add(client)
            else:
                self._failed.discard(client)
                return response
            finally:
                self._waiting[client] -= 1
        raise error


class Consul:
    """Sends requests of clients to Consul's servers, with the clients' tokens.

    Args:
        settings: Addresses and certificates.
        limits: Time limits of requests.
        clock: Source of time.
        rng: Source of jitter.
    """

    def __init__(
        self, settings: ConsulSettings, limits: HttpLimits, clock: Clock, rng: Random
    ) -> None:
        self._limits = limits
        self._client = None if not settings.addresses else _client(settings, clock, rng)
        self._watchers = Watchers(
            [
                _client(replace(settings, addresses=(address,)), clock, rng, settings.watches_max)
                for address in settings.addresses
            ],
            settings.watches_max,
        )

    async def close(self) -> None:
        """Close all connections."""
        if self._client is not None:
            await self._client.close()
        await self._watchers.close()

    async def read(self, request: web.Request, index: int, wait_s: float) -> Response:
        """Forward a read.

        Args:
            request: The request.
            index: Its index, for a blocking query; 0: answer at once.
            wait_s: Longest time to block.
        """
        query = query_of(request)
        params: dict[str, ParamValue] = {
            name: query.all(name) for name in query if name not in _OWN_PARAMS
        }
        return await self._send(
            request,
            "GET",
            _path(request),
            params=params | ({"index": index} if index else {}),
            deadline_s=self._limits.read_timeout_s + (wait_s * 17 / 16 if index else 0.0),
            wait_s=wait_s if index else 0.0,
        )

    async def _write(self, request: web.Request, body: Json | None = None) -> Response:
        """Forward a change of a session, with another body if one is given."""
        return await self._send(
            request,
            request.method,
            _path(request),
            json=body,
            idempotent=False,
            deadline_s=self._limits.write_timeout_s,
        )

    async def transact(
        self, request: web.Request, fence: str, operations: Sequence[Json]
    ) -> TxnOutcome | None:
        """Run a transaction, unless the owners of keys have changed; then return None.

        Args:
            request: The request.
            fence: See `SharedKeys`.
            operations: The operations as JSON.

        Raises:
            RaftregError: The transaction was refused as a whole, or its outcome is unknown.
        """
        response = await self._send(
            request,
            "PUT",
            "/v1/txn",
            json=[kv_op("get", fence), *operations],
            idempotent=False,
            deadline_s=self._limits.write_timeout_s,
        )
        if response.status >= 500:  # such as "leadership lost while committing log"
            raise UnknownOutcome(f"Consul: {error_text(response.body)}")
        if response.status not in (200, 409):
            raise classify(response.status, response.body, response.headers)
        outcome = txn_outcome(response)
        if any(number == 0 for number, _ in outcome.errors):
            return None
        # Without the permission to read the fence, its row is left out.
        rows = [row for row in outcome.results if (row.get("KV") or {}).get("Key") != fence]
        return TxnOutcome(
            results=tuple(rows),
            errors=tuple((number - 1, text) for number, text in outcome.errors),
        )

    async def change_session(self, request: web.Request, session: Session | None) -> Response:
        """Forward the creation of a session, or (None) another change of one.

        A session is created for the copy of its host, or else for the host itself. The copy has no
        agent in Consul, but a check that fails with the host. So Consul frees the locks then.
        Programs need no permission to see nodes, so it is not looked up.
        """
        if session is None:
            return await self._write(request)
        response = await self._write(request, _session_json(session, is_copied=True))
        if response.status == 200 or _NO_NODE not in response.body:
            return response
        return await self._write(request, _session_json(session, is_copied=False))

    async def _send(
        self,
        request: web.Request,
        method: str,
        path: str,
        params: Mapping[str, ParamValue] = {},
        **options: Any,
    ) -> Response:
        """Send a request with the token of a client."""
        check_not_forwarded(request)
        if self._client is None:  # another server may know it
            raise NotProposed(f"this key or session belongs to Consul, and {UNKNOWN}")
        token = request.app[AUTHORIZER].token_of(request)
        if token.guest:
            raise Forbidden("Permission denied: data of Consul is not open to other datacenters")
        client = self._watchers if options.get("wait_s") else self._client
        return await client.request(
            method,
            path,
            params={**params, FOR_CONSUL: ""},
            # Without a token, Consul would use the default one of its server.
            headers={TOKEN_HEADER: token.secret or ANONYMOUS},
            accept=ANY_STATUS,
            **options,
        )


def _session_json(session: Session, *, is_copied: bool) -> Json:
    """Return the body that creates a session for a host, or for its copy."""
    checks = list(session.node_checks)
    if is_copied:
        checks = [_HOST_CHECK if name == SERF_HEALTH else name for name in checks]
    return {
        "Node": session.node + _COPY if is_copied else session.node,
        "Name": session.name,
        "Behavior": session.behavior.value,
        "TTL": session.ttl or (format_duration(session.ttl_s) if session.ttl_s else ""),
        "LockDelay": format_duration(session.lock_delay_s),
        "NodeChecks": checks,
        "ServiceChecks": [{"ID": name} for name in session.service_checks],
    }


def check_not_forwarded(request: web.Request) -> None:
    """Check that a request was not meant for Consul.

    Raises:
        Rejected: Another server of raftreg has sent it.
    """
    if FOR_CONSUL in request.query_string and FOR_CONSUL in request.query:
        raise Rejected("this is raftreg, not Consul: correct addresses in the table [consul]")


def _client(
    settings: ConsulSettings, clock: Clock, rng: Random, connections_max: int = _CONNECTIONS_MAX
) -> RegistryClient:
    """Return a client without a token of its own."""
    tls = TlsOptions(
        enabled=False,
        ca_file=settings.ca_file,
        client_cert=settings.client_cert,
        client_key=settings.client_key,
        server_name=settings.tls_server_name,
    )
    return RegistryClient(
        settings.addresses,
        token="",
        tls=tls,
        clock=clock,
        rng=rng,
        connections_max=connections_max,
    )


def consul_reply(request: web.Request, response: Response) -> Reply:
    """Return Consul's response for the client."""
    head = _consul_head(response.headers)
    if response.headers.get("Content-Type", "").startswith("application/json"):
        return json_reply(request, response.body, head, response.status)
    # A browser must not take a value for a page, whatever older versions of Consul call it.
    head += header("X-Content-Type-Options", "nosniff")
    return Reply(response.body, response.status, TEXT, head)


def _consul_head(headers: Mapping[str, str]) -> bytes:
    """Return the header lines with index and consistency."""
    return b"".join(
        header(name, value) for name, value in headers.items() if name.lower()[:9] == "x-consul-"
    )


def _path(request: web.Request) -> str:
    """Return the path with its escapes: Consul must see the same key."""
    return request.raw_path.partition("?")[0]
