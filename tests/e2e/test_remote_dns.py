"""DNS names of another datacenter at real servers and agents."""

import signal

from tests.support.waiting import until


async def test_remote_names_stay_current_while_any_own_server_is_silent(new_cluster, api):
    west, east = new_cluster(agents=1), new_cluster(servers=1)
    for cluster in (west, east):
        cluster.start()
        await api.settled(cluster)
    (agent,), (far,) = west.agents, east.servers
    invited = await api.put(far, "/v1/datacenters/invite", {"Name": "east", "Insecure": True})
    terms = {"Name": "west", "Insecure": True, "Invitation": invited.json()["Invitation"]}
    await api.put(agent, "/v1/datacenters/join", terms)
    await api.request("POST", far, "/v1/query", body={"Name": "q", "Service": {"Service": "api"}})

    async def move(address, member, name="api.service.east.consul"):
        async def is_seen():
            return address in (await api.dns(member, name)).to_text()

        row = {"Node": "n1", "Address": address, "Service": {"Service": "api"}}
        await api.put(far, "/v1/catalog/register", row)
        await until(f"{address} at {member.name}", is_seen)

    await move("10.0.1.1", west.servers[0])
    await move("10.0.1.2", west.servers[0], "q.query.east.consul")
    await move("10.0.1.3", agent)
    for number, server in enumerate(west.servers):
        server.send(signal.SIGSTOP)
        await move(f"10.0.2.{number}", agent)
        server.send(signal.SIGCONT)
