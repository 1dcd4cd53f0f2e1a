"""docs/operations/recovery.md brings back a cluster in use that has lost two of three servers."""

import shutil

from tests.hosts.cluster import moved, section
from tests.hosts.load import now_s

PAGE = "docs/operations/recovery.md"


async def test_a_survivor_keeps_all_writes(cluster, load):
    await cluster.set_up()
    await load.start(cluster.agents)
    await load.start_client(cluster["host-2"], "tokenless")
    await cluster.lose("server-1")
    await load.works()  # from now on the survivor has each write
    await cluster.lose("server-3")
    await cluster["server-2"].until("raftreg status; true", "docs/operations/recovery.md")

    await cluster.follow(moved(section(PAGE, "From a survivor"), {"server-1": "server-2"}))
    await load.works()
    for name in ("server-3", "server-4"):  # an old name, and a new one
        await cluster.install(await cluster.add(name))
        await add_server(cluster, name, inviter="server-2")
    await is_whole(cluster, load)
    assert await load.lost_writes() == []


async def test_a_scheduled_backup_loses_only_later_writes(cluster, load):
    await cluster.set_up()
    await load.start(cluster.agents)
    await load.start_client(cluster["host-2"], "tokenless")
    before_backup_s = now_s()
    await copy_next_backup(cluster["server-2"], cluster.rig.shared / "backup.snap")
    await load.works()
    await cluster.lose("server-2")
    await cluster.lose("server-3")
    lost_s = now_s()

    new = await cluster.add("server-4", "10.0.0.12")
    await cluster.install(new)
    await new.run("cp /srv/shared/backup.snap .")
    await cluster.follow(moved(section(PAGE, "From a backup"), {"server-1": "server-4"}))
    await load.works()
    # The third server was forgotten. It stops by itself, and joins anew.
    await cluster["server-1"].until("sudo test -e /var/lib/raftreg/raft/superseded")
    await cluster["server-1"].run("sudo raftreg leave --force")
    await add_server(cluster, "server-1", inviter="server-4")
    await cluster.install(await cluster.add("server-5"))
    await add_server(cluster, "server-5", inviter="server-4")
    await is_whole(cluster, load)
    lost = await load.lost_writes()
    assert lost
    assert [each for each in lost if each.ended_s < before_backup_s or each.began_s > lost_s] == []


async def copy_next_backup(server, target):
    """Shorten the interval of a server's backups, and copy one that it begins from now on."""
    backups = server.path("/var/lib/raftreg/backups")
    await server.run("echo 'backup.interval_s = 1' | sudo tee -a /etc/raftreg/server.toml")
    await server.run("sudo systemctl restart raftreg-server")
    await server.until("sudo ls /var/lib/raftreg/backups", "-000003-")
    shutil.copyfile(max(backups.glob("*.snap")), target)


async def add_server(cluster, name, inviter):
    """Follow the page once the name is free: the lost hosts had joined only seconds ago."""
    await cluster[inviter].until(f"hosts=$(raftreg members) && [[ $hosts != *{name}* ]] && echo ok")
    word = (await cluster[inviter].run("sudo raftreg invite --server")).split()[-1]
    await cluster[name].until(f"sudo raftreg join --dry-run {word}")
    names = {"server-1": inviter, "server-2": name}
    await cluster.follow(moved(section(PAGE, "Adding the other servers"), names))


async def is_whole(cluster, load):
    """Assert that all is well again, and that no request without a token has succeeded."""
    await load.works()
    status = await cluster["host-1"].until("raftreg status", "5 of 5 alive")
    assert "3 of 3 alive" in status
    tokenless = load.requests("tokenless")
    assert all(each.error for each in tokenless)
    assert "403" in tokenless[-1].error
    await load.holders_end()  # a recovery ends all sessions
    assert [each for each in load.faults("cached", "dns") if each.error] == []
