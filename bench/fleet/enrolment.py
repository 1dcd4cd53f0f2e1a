"""Fills a cluster with the tokens and rows of a fleet, faster than its agents would."""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from bench.fleet.hosts import DATACENTER, HostRows, name_of, token_of
from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg.model import Node
from raftreg.server.expiry.renewals import BATCH_MAX
from raftreg_agent.expiry.lease import RENEW_PATH
from raftreg_agent.registration.ledger import SyncLedger
from raftreg_agent.registration.registrar import MSGPACK, SYNC_PATH

_AT_ONCE: Final = 48
_POLICY: Final = {
    "Name": "fleet",
    "Rules": 'service_prefix "service-" { policy = "write" }\n'
    'key_prefix "fleet/" { policy = "read" }',
}
#: A host has this lease until its agent renews it.
_FIRST_LEASE_S: Final = 60.0
_TURNS: Final = 10  #: a host is renewed at once, and then in one of this many seconds


class Enrolment:
    """Registers hosts, and keeps them alive until their agents run.

    Args:
        client: Client with the management token.
        secret: That token.
    """

    def __init__(self, client: RegistryClient, secret: str) -> None:
        self._client = client
        self._secret = secret
        self._nodes: list[Node] = []

    async def enrol(self, hosts: int) -> None:
        """Create a token for each host, and register its rows."""
        await self._client.request("PUT", "/v1/acl/policy", json=_POLICY)
        await _for_each(hosts, self._create_token)
        await _for_each(hosts, self._register)

    async def _create_token(self, number: int) -> None:
        token = {
            "SecretID": token_of(self._secret, number),
            "NodeIdentities": [{"NodeName": name_of(number), "Datacenter": DATACENTER}],
            "Policies": [{"Name": _POLICY["Name"]}],
        }
        await self._client.request("PUT", "/v1/acl/token", json=token)

    async def _register(self, number: int) -> None:
        rows = HostRows(number)
        batch = SyncLedger().next_batch(rows)
        assert batch is not None
        body = msgspec.msgpack.encode(batch.command)
        await self._client.request("PUT", SYNC_PATH, data=body, headers=MSGPACK)
        self._nodes.append(rows.node)

    async def keep_alive(self) -> None:
        """Renew the leases of the registered hosts until cancelled."""
        renewed = 0
        for turn in itertools.count():
            due = self._nodes[turn % _TURNS : renewed : _TURNS] + self._nodes[renewed:]
            renewed = len(self._nodes)
            claims = [
                {"name": node.name, "id": node.id, "address": node.address, "ttl_s": _FIRST_LEASE_S}
                for node in due
            ]
            for first in range(0, len(claims), BATCH_MAX):
                body = {"nodes": claims[first : first + BATCH_MAX], "sessions": []}
                with contextlib.suppress(RaftregError):
                    await self._client.request("PUT", RENEW_PATH, json=body)
            await asyncio.sleep(1.0)


async def _for_each(count: int, work: Callable[[int], Awaitable[None]]) -> None:
    waiting = iter(range(count))

    async def take() -> None:
        for number in waiting:
            await work(number)

    await asyncio.gather(*(take() for _ in range(_AT_ONCE)))
