"""The copy of another datacenter has only the rows that its grant may read."""

from tests.server.access_rig import put_policy

NO_VAULT = 'service "vault" { policy = "deny" }'


async def services(west):
    return sorted(await west.admin("GET", "/v1/catalog/services?dc=east&consistent"))


async def test_the_copy_follows_the_grant_and_its_policies(pair, site):
    (west, east), south = pair, await site("south")
    await south.join(east)
    await east.add("n1", "vault")
    await east.add("n2", "db")
    assert await services(west) == ["api", "db", "vault"]
    await put_policy(east, NO_VAULT)
    await east.admin("PUT", "/v1/datacenter/west", {"Policies": ["test"]})
    assert await services(west) == ["api", "db"]
    assert await services(south) == ["api", "db", "vault"]
    await put_policy(east, 'node "n2" { policy = "deny" }')
    assert await services(west) == ["api", "vault"]
    await east.admin("PUT", "/v1/datacenter/west", {"Policies": []})
    assert await services(west) == ["api", "db", "vault"]
    assert south.of(east).copy.resets_total == 1


async def test_hidden_rows_do_not_cross_and_other_rules_cause_no_copy(pair):
    west, east = pair
    await put_policy(east, NO_VAULT)
    await east.admin("PUT", "/v1/datacenter/west", {"Policies": ["test"]})
    await services(west)
    resets, copy = west.of(east).copy.resets_total, west.of(east).copy
    url = f"{east.url}/v1/internal/datacenter/feed?from-dc=west"
    headers = {"X-Consul-Token": west.of(east).row.secret.value}
    async with east.http.get(url, headers=headers) as response:
        await east.add("n1", "vault", Check={"Name": "c", "ServiceID": "vault"})
        await put_policy(east, NO_VAULT + '\nkey "a" { policy = "read" }')
        await east.admin("PUT", "/v1/catalog/deregister", {"Node": "n1", "ServiceID": "vault"})
        await east.add("n1", "the-last")
        assert b"vault" not in await response.content.readuntil(b"the-last")
    assert (await services(west), copy.resets_total) == (["api", "the-last"], resets)
    await east.add("n1", "", Service={"ID": "api", "Service": "vault"})
    assert await services(west) == ["the-last"]
