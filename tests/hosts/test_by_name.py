"""A unit with a hosts file of its own calls by name, as deploy/examples/by-name shows."""

from tests.hosts.cluster import ON_PAIR, section


@ON_PAIR
async def test_a_unit_calls_by_name_through_the_hardened_sidecar(pair):
    host = pair["host-1"]
    await host.run("sudo raftreg grant api")
    entry = '{"Kind": "service-defaults", "Name": "api", "Protocol": "http"}'
    await host.run(f"echo '{entry}' | sudo raftreg config write -")
    await pair["server-1"].run("sudo raftreg intention create web api")
    await host.start(
        "NAME=api raftreg proxy --service api --local-port 8080 "
        "-- python3 deploy/examples/pod/greeter.py"
    )
    await host.until("curl -f 127.0.0.1:19000/ready")

    steps = section("deploy/examples/by-name/README.md", "systemd")
    await pair.follow(steps)
    assert "api greets web" in host.path("/var/log/units.log").read_text()
    assert (await host.attempt("getent hosts api")).code == 2  # only the unit knows the name
