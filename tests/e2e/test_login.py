"""Logins through agents of two versions, while the leader dies."""

import asyncio
from contextlib import suppress

from bench.issuer import RULE, Issuer
from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from tests.e2e.test_access_at_agents import MANAGEMENT, give_tokens
from tests.released.versions import LATEST
from tests.support.waiting import eventually, until


async def test_every_returned_secret_works(api, new_cluster):
    cluster, issuer = new_cluster(servers=3, agents=2), Issuer()
    give_tokens(cluster)
    cluster.agents[1].sources = LATEST.sources()
    cluster.start()
    tokens = {agent.url: [] for agent in cluster.agents}

    async def log_in(address):
        async with RegistryClient(address, token="") as client:
            while True:
                with suppress(RaftregError):
                    tokens[address].append(await client.acl.login("ci", issuer.sign()))

    async def more_logins():
        least = max(map(len, tokens.values())) + 20
        await eventually(lambda: min(map(len, tokens.values())) > least, 120)

    async with RegistryClient(list(tokens), token=MANAGEMENT, timeout_s=60) as admin:

        async def has_method():
            with suppress(RaftregError):
                return await admin.request("PUT", "/v1/acl/auth-method", json=issuer.method())

        await until("the method exists", has_method, limit_s=120)
        await admin.request("PUT", "/v1/acl/binding-rule", json=RULE)
        async with asyncio.TaskGroup() as tasks:
            jobs = [tasks.create_task(log_in(address)) for address in [*tokens] * 4]
            await more_logins()
            (await api.leader(cluster)).kill()
            await more_logins()
            for job in jobs:
                job.cancel()
        returned = [token for each in tokens.values() for token in each]
        assert len({token["SecretID"] for token in returned}) == len(returned)
        for token in returned:
            assert await admin.acl.own_token(token["SecretID"]) == token
