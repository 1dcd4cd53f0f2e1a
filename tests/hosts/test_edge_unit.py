"""The unit `raftreg-edge` needs no step but its start, on a server and on an agent."""

from tests.hosts.test_other_systems import NEWER_OPTIONS, remove_options

READY = "curl -fsS 127.0.0.1:8480/.raftreg/ready"


async def test_the_unit_gets_a_token_for_the_edge_alone(cluster):
    await cluster.set_up_pair()
    server, host = cluster["server-1"], cluster["host-1"]
    await remove_options(host, NEWER_OPTIONS)
    await server.run("sudo raftreg edge add shop.example.com web")
    for each in (server, host):
        await each.run(f"! {READY} && sudo systemctl enable --now raftreg-edge")
        await each.until(READY)
        assert "raftreg-edge  edge " in await each.run("sudo raftreg grant list")
    await server.until("dig @127.0.0.1 -p 8600 +short web.ingress.consul", "10.0.0.21")
    await server.run("! sudo -u raftreg-edge cat /etc/raftreg/ca-key.pem")
    await host.run("! sudo -u raftreg-edge cat /etc/raftreg/host-token")

    await server.run("sudo systemctl stop raftreg-server")
    await host.run(f"sudo systemctl restart raftreg-edge && {READY}")
