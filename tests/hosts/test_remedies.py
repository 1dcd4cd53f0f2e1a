"""A remedy works when it is pasted on the host that has printed it."""

from tests.hosts.cluster import INVITATION

PYTHON = '/opt/raftreg-*/bin/python -c "from raftreg.client.sync import *\n{}"'.format
LOCK = PYTHON("with RegistryClient() as client, client.lock('app/jobs/a'): pass")
REGISTER = """curl -fs -H @<(raftreg token --header) -X PUT -d '{"Name": "curl"}' \
    127.0.0.1:8500/v1/agent/service/register"""


async def test_refusals_and_problems(cluster, host):
    server = cluster["server-1"]
    await host.run("sudo raftreg services register --name old --id old-1 --port 80 --no-check")
    (host.home / "t.j2").write_text("{{ kv_tree('app/edge/') }}")
    for command in (
        "raftreg lock app/jobs/a -- true",
        "raftreg services register --name web --port 80 --no-check",
        "raftreg maint --enable --service old-1",
        "raftreg run --name shop --port 81 -- true",
        "raftreg proxy --service api --local-port 82 --drain-s 1 -- true",
        "raftreg kv put app/keys/a 1",
        "raftreg template --once --template t.j2:t.out",
        PYTHON("RegistryClient().kv.put('app/python/a', '1')"),
    ):
        refused = await host.attempt(command)
        assert refused.code == (1 if "python -c" in command else 3), refused.output
        assert refused.remedy.startswith("sudo raftreg grant ")
        await host.run(f"{refused.remedy} && {command}")

    await server.run(f"{(await server.attempt(LOCK)).remedy} && {LOCK}")

    for where, words, command in (
        (host, "with sudo.", "raftreg reload"),
        (host, "with sudo.", "raftreg maint --disable"),
        (server, "with sudo on a server", "raftreg kv put other 1"),
        (server, "with sudo on a server", "sudo raftreg intention create web api"),
    ):
        assert words in (await host.attempt(command)).output
        await where.run(f"sudo {command}")

    assert (await host.attempt(REGISTER)).code
    await host.run(f"{(await host.attempt('raftreg status')).remedy} && {REGISTER}")
    assert "may not register" not in (await host.attempt("raftreg status")).output

    # The unit of a sidecar can't read the token of a server.
    start = "sudo systemctl restart raftreg-proxy@web"
    assert (await server.attempt(start)).code
    await server.run((await server.attempt("sudo grep 'To allow it' /var/log/units.log")).remedy)
    await server.run(start)

    await server.run("sudo raftreg forget --force host-1")
    await host.until("raftreg status; true", "`sudo raftreg join` here")
    await cluster.run("server-1", (await host.attempt("raftreg status | grep invit")).remedy)
    await cluster.run("host-1", f"sudo raftreg join {INVITATION}")
    await server.until("raftreg lookup web")

    await cluster.lose("host-1")
    await server.until("raftreg status; true", "is silent")
    await server.run((await server.attempt("raftreg status | grep 'is silent'")).remedy)
    assert "host-1" not in await server.run("raftreg nodes")
