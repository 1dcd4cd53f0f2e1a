"""A unit with a hosts file of its own calls by name, as deploy/examples/by-name shows."""

from __future__ import annotations

import shutil

from tests.hosts.cluster import moved, secret_in, section
from tests.support.wheel import ROOT


async def test_a_unit_calls_by_name_through_the_hardened_sidecar(cluster):
    host = await cluster.add("server-1")
    await cluster.install(host)
    shutil.copytree(ROOT / "deploy", host.home / "deploy")
    await host.run("sudo raftreg init")
    for name in ("web", "api"):
        created = await host.run(f"sudo raftreg acl token create --service-identity {name} --json")
        (host.home / f"{name}.token").write_text(secret_in(created))
    entry = '{"Kind": "service-defaults", "Name": "api", "Protocol": "http"}'
    await host.run(f"echo '{entry}' | sudo raftreg config write -")
    await host.run("sudo raftreg intention create web api")
    await host.start(
        "NAME=api raftreg proxy --service api --local-port 8080 --token-file api.token "
        "-- python3 deploy/examples/pod/greeter.py"
    )
    await host.until("curl -f 127.0.0.1:19000/ready")

    steps = section("deploy/examples/by-name/README.md", "systemd")
    await cluster.follow(moved(steps, {"host-1": "server-1"}))
    assert "api greets web" in host.path("/var/log/units.log").read_text()
    assert (await host.attempt("getent hosts api")).code == 2  # only the unit knows the name
