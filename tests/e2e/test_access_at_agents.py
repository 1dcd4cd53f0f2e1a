"""Agents under access control: restart without servers, a new default token."""

from functools import partial
from pathlib import Path

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.conftest import NewCluster
from tests.released.versions import LATEST
from tests.support.waiting import until

MANAGEMENT = "11111111-1111-4111-8111-111111111111"
BY_ADMIN = {"X-Consul-Token": MANAGEMENT}
ENFORCE = {"Mode": "enforce"}
WEB = "/v1/health/service/web?cached"


def give_tokens(cluster: Cluster) -> None:
    """Turn access control on, and give all members the management token for themselves."""
    for member in cluster.members:
        member.directory.mkdir(parents=True, exist_ok=True)
        settings = member.directory / "acl.toml"
        own = (
            "enabled = true\nenforce = false\n"
            if member.kind == "server"
            else f'dns_token_file = "{settings}.dns"\n'
        )
        (member.directory / "acl.toml.dns").write_text(MANAGEMENT)
        name = "initial_management" if member.kind == "server" else "agent"
        settings.write_text(f'[acl]\n{own}[acl.tokens]\n{name} = "{MANAGEMENT}"\n')
        member.flags = ["--config", str(settings)]


async def test_agents_decide_as_before_without_servers(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """An agent of the released version follows the same feed."""
    cluster = new_cluster(servers=1, agents=2)
    give_tokens(cluster)
    (server,), (new, old) = cluster.servers, cluster.agents
    old.sources = LATEST.sources()
    cluster.start()

    async def register(agent: Member) -> bool:
        body = {"Name": "web", "ID": agent.name}
        path = "/v1/agent/service/register"
        answer = await api.request("PUT", agent, path, body=body, headers=BY_ADMIN)
        return answer.status == 200

    async def sees_both(agent: Member) -> bool:
        answer = await api.request("GET", agent, WEB, headers=BY_ADMIN)
        return answer.status == 200 and len(answer.json()) == 2

    for agent in (new, old):
        await until(f"{agent.name} registers", lambda agent=agent: register(agent))
    for agent in (new, old):
        await until(f"{agent.name} follows", lambda agent=agent: sees_both(agent))

    async def enforced() -> bool:
        answer = await api.request("PUT", server, "/v1/acl/mode", body=ENFORCE, headers=BY_ADMIN)
        return answer.status == 200

    await until("access control is enforced", enforced)

    async def hidden() -> bool:
        return (await api.get(new, WEB)).text == "[]"

    await until("the agent hides services from anonymous callers", hidden)
    cluster.kill([server, old])
    await new.stop()
    cluster.start([new])
    await until("the agent answers without servers", lambda: sees_both(new))
    assert await hidden()
    assert (await api.get(new, "/v1/agent/self")).status == 403
    assert await api.addresses(new, "web") == {new.address, old.address}


async def test_a_new_default_token_counts_at_once(api: Api, new_cluster: NewCluster) -> None:
    """The fast path keeps the rights of callers without a token, on servers and agents."""
    cluster = new_cluster(servers=1, agents=1)
    give_tokens(cluster)
    cluster.start()

    async def put(member: Member, path: str, body: object) -> bool:
        return (await api.request("PUT", member, path, body=body, headers=BY_ADMIN)).status == 200

    for member in cluster.members:
        check = {"Name": "ttl", "TTL": "1h"}
        await until("it has the check", partial(put, member, "/v1/agent/check/register", check))
    await until("it is enforced", partial(put, cluster.servers[0], "/v1/acl/mode", ENFORCE))

    async def refuses(member: Member) -> bool:
        return (await api.get(member, "/v1/agent/self")).status == 403

    for member in cluster.members:
        await until("it refuses anonymous callers", partial(refuses, member))
        # The token comes first: what the fast path does not allow, it leaves to aiohttp.
        for secret, status in ((MANAGEMENT, 200), ("", 403)):
            assert await put(member, "/v1/agent/token/default", {"Token": secret})
            assert (await api.request("PUT", member, "/v1/agent/check/pass/ttl")).status == status
