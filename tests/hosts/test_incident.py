"""After an incident, the history of a cluster from `init` tells what happened."""

import json
import re

from tests.hosts.cluster import SERVERS

KEYS = 2_000
REGISTER = "sudo raftreg services register --name web"


async def test_the_history_explains_an_incident_and_undoes_a_deletion(cluster):
    await cluster.set_up()
    first, host = cluster["server-1"], cluster["host-1"]
    await host.run("sudo systemd-run --unit app python3 -m http.server 8002")
    await host.run(f"{REGISTER} --id web-1 --port 8001 --no-check")
    await host.run(f"{REGISTER} --id web-2 --port 8002 --check-tcp --interval 1s")
    await host.run(f"{REGISTER} --id web-3 --port 8003 --no-check")
    await cluster["host-2"].run(f"{REGISTER} --id web-4 --port 8004 --no-check")
    keys = [{"key": f"config/{n}", "flags": n, "value": "dg=="} for n in range(KEYS)]
    (host.home / "keys.json").write_text(json.dumps(keys))
    create = "sudo raftreg acl token create --description deploy --policy global-management"
    deploy = f"RAFTREG_HTTP_TOKEN={(await first.run(f'{create} --secret-only')).strip()} raftreg"
    await host.run(f"{deploy} kv import - < keys.json")
    exported = await host.run(f"{deploy} kv export config/")
    await host.until("raftreg why web", "4 of 4 instances")
    before = (await host.run("date -Ins")).strip()

    await host.run("sudo systemctl stop app")
    await cluster.lose("host-2")
    await host.run(f"{deploy} maint --enable --service web-3 --reason kernel")
    deleted = await host.run(f"{deploy} kv delete --recurse config/")
    index, *_ = re.findall(r"kv undo (\d+)", deleted)
    leader = await host.until("curl -sf localhost:8500/v1/status/leader", "10.0.0.1")
    await cluster.lose(next(name for name in SERVERS if cluster[name].address in leader))

    await host.until("raftreg why web", "1 of 4 instances")
    why = await host.until(f"{deploy} why web", "out since")
    assert re.search(r"web-2 on host-1 +out since \d.* check .*refused", why)
    assert re.search(r'web-3 .* since \d.*"kernel", by token "deploy" \(reported by host-1\)', why)
    assert re.search(r"web-4 on host-2 +out since \d.* the host's lease expired", why)
    then = await host.until(f"raftreg lookup web --plain --at {before}")
    assert re.findall(r":(800\d)", then) == ["8001", "8002", "8003", "8004"]
    changes = await host.until(f"{deploy} history --since {before}")
    assert re.search(
        rf'deleted {KEYS:,} keys below config/ +token "deploy" from 10.0.0.21', changes
    )
    await host.until(f"{deploy} kv undo {index}")
    assert await host.run(f"{deploy} kv export config/") == exported

    damaged = cluster.servers[0]
    await damaged.run("sudo systemctl stop raftreg-server")
    await damaged.run("sudo truncate --size 100 /var/lib/raftreg/raft/history/catalog.db")
    await damaged.run("sudo systemctl start raftreg-server")
    await damaged.until("sudo raftreg status || true", "move that file away")
    await damaged.run("sudo mv /var/lib/raftreg/raft/history/catalog.db /root/")
    await damaged.until(f"raftreg lookup web --plain --at {before}", then)
