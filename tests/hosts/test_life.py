"""A host is installed under strict defaults, leaks its token, is copied, and is scaled away."""

import asyncio

from tests.hosts.cluster import DEPLOY, INVITATION, moved, section

JOIN = f"sudo raftreg join {INVITATION}"
LEAKS = "docs/operations/leaks.md"


async def test_from_the_installation_to_the_removal(cluster):
    server, host = await asyncio.gather(cluster.add("server-1"), cluster.add("host-1"))
    await cluster.install(server)
    await cluster.run("server-1", "sudo raftreg init")
    strict = "Defaults secure_path=/sbin:/bin:/usr/sbin:/usr/bin, umask=0027\n"
    host.path("/etc/sudoers.d/strict").write_text(strict)
    await cluster.follow(moved(section(DEPLOY, "Install"), {"server-1": "host-1"}))

    await host.run("sudo chmod o-rx /opt/raftreg-*/lib")
    await host.run((await cluster.attempt("host-1", JOIN)).remedy)
    assert "0 of any" in await server.run("sudo raftreg invite list")
    for _ in range(2):
        await cluster.run("host-1", f"{JOIN} --set dns_port=53")
    await host.until("dig @127.0.0.1 +short consul.service.consul", "10.0.0.11")
    refused = await cluster.attempt("host-1", f"{JOIN} --set dns_port=8600")
    assert (refused.code, "another dns_port" in refused.output) == (5, True)

    await host.run("sudo raftreg services register --name db --port 5432 --no-check")
    await host.run("sudo raftreg grant web --user www-data")
    leaked = await host.run("cd /etc/raftreg; sudo cat host-token lookup-token tokens/www-data")
    await cluster.follow(section(LEAKS, "A token"))
    for secret in leaked.split():
        ask = f"curl -s -H 'X-Consul-Token: {secret}' 127.0.0.1:8500/v1/catalog/nodes"
        assert "ACL not found" in await server.run(ask)
    for heading in ("A token that somebody else has rotated", "An invitation"):
        await cluster.follow(section(LEAKS, heading))
    await server.until("raftreg lookup db", "host-1")

    await host.run("sudo systemctl enable --now raftreg-proxy@db")
    await server.until("curl -s 127.0.0.1:8500/v1/catalog/services", "db-sidecar-proxy")
    await cluster.follow(section(DEPLOY, "Uninstalling"))
    assert (
        await host.run("sudo find /etc /opt /var/lib /usr/bin /usr/local -name '*raftreg*'") == ""
    )
    assert (await host.attempt("grep raftreg /etc/passwd /etc/group")).output == ""
    assert "host-1" not in await server.run("sudo raftreg acl token list")


async def test_a_copy_spares_the_original_and_a_name_recurs(cluster):
    server, host, copy = await asyncio.gather(*map(cluster.add, ("server-1", "host-1", "host-2")))
    await cluster.install(server, host, copy)
    await cluster.run("server-1", "sudo raftreg init")
    await cluster.run("host-1", JOIN)
    paths = "etc/raftreg etc/sysusers.d etc/systemd/system var/lib/raftreg/node-id"
    await host.run(f"sudo tar -C / -cf image.tar {paths}")
    (copy.home / "image.tar").write_bytes((host.home / "image.tar").read_bytes())
    for change in ("true", "sudo rm /etc/raftreg/machine"):  # version 0.3 wrote no such file
        await copy.run(f"sudo tar -C / -xf image.tar && sudo systemd-sysusers && {change}")
        await copy.attempt("sudo systemctl daemon-reload; sudo systemctl start raftreg-agent")
        refused = await cluster.attempt("host-2", JOIN)
        assert "a copy of host-1" in await copy.run(refused.remedy)
        await host.run("sudo raftreg services register --name web --port 80 --no-check")
    await server.until("raftreg lookup web", "10.0.0.21")

    await cluster.run("host-2", f"{JOIN} --set forget_after_s=5")
    await cluster.lose("host-2")
    await server.until("tokens=$(sudo raftreg acl token list) && [[ $tokens != *host-2* ]]")
    await cluster.install(await cluster.add("host-2", "10.0.0.29"))
    await cluster.run("host-2", JOIN)
