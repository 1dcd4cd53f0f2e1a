"""A CI job, the real Nomad and a real service account log in, by the guide."""

import json
import re
import shutil

from bench.issuer import Issuer
from tests.hosts.cluster import ON_PAIR, moved, section
from tests.support.tools import KUBERNETES, NOMAD, find
from tests.support.wheel import ROOT

GUIDE = "docs/guides/login.md"
URLS = {
    "$ISSUER": "http://127.0.0.1:8000",
    "$NOMAD": "http://10.0.0.21:4646",
    "$API": "https://127.0.0.1:6443",
}
#: Nomad listens on loopback, and asks neither a cloud's metadata service nor for updates.
NOMAD_SETTINGS = """
disable_update_check = true
bind_addr = "127.0.0.1"
log_level = "info"
client {
  cpu_total_compute = 2000
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean"
    "driver.allowlist" = "raw_exec"
  }
}
"""


@ON_PAIR
async def test_the_guide(pair):
    host = pair["host-1"]
    server = pair["server-1"]
    programs = [find("nomad", NOMAD), ROOT / "tests/kubernetes/control_plane.sh"]
    programs += (find(name, KUBERNETES) for name in ("kube-apiserver", "kubectl", "etcd"))
    for each in programs:
        shutil.copy(each, pair.rig.shared)
    for each in (server, host):
        await each.run("sudo ln -s /srv/shared/* /usr/local/bin")

    async def follow(heading):
        await pair.follow(moved(section(GUIDE, heading), URLS))

    for part in (a_ci_job, nomad, kubernetes):
        await part(server, host, follow)
        await server.until("sudo raftreg acl token list --unused 0 --json", "[]")
    assert "eyJ" not in (server.logs / "units.log").read_text()


async def start(host, command):
    with (host.logs / "programs.log").open("a") as log:
        await host.start(command, stdout=log)


async def a_ci_job(server, host, follow):
    issuer, url = Issuer(), URLS["$ISSUER"]
    folder = server.home / ".well-known"
    folder.mkdir()
    (folder / "openid-configuration").write_text(json.dumps({"jwks_uri": f"{url}/keys"}))
    (server.home / "keys").write_text(json.dumps({"keys": [issuer.jwk]}))
    await start(server, "python3 -m http.server -b 127.0.0.1")
    await server.until(f"curl -fsS {url}/keys")
    jwt = issuer.sign(iss=url, sub="repo:shop/web", repository="shop/web", ref="refs/heads/main")
    for each in (server, host):
        (each.home / "jwt").write_text(jwt)
    await host.run("printf '#!/bin/sh\\ncat jwt\\n' > jwt.sh && chmod +x jwt.sh")
    await follow("A CI job")
    assert "42" in await server.run("sudo raftreg kv get app/web/version")

    (host.home / "jwt").write_text(issuer.sign(iss=url, repository="other/web"))
    refused = await host.attempt("raftreg login --method ci --bearer-token-file jwt -- true")
    assert refused.code == 3
    assert 'no binding rule of "ci" matches' in refused.output


async def nomad(server, host, follow):
    await follow("Nomad")
    shutil.copy(server.home / "nomad.token", host.home)
    (settings,) = re.findall(r"(?s)```hcl\n(.*?)```", (ROOT / GUIDE).read_text())
    (host.home / "nomad.hcl").write_text(NOMAD_SETTINGS + settings)
    agent = "CONSUL_HTTP_TOKEN=$(cat nomad.token) exec nomad agent -dev -config nomad.hcl"
    await start(host, f"echo $$ > nomad.pid; {agent}")
    proxy = "/lib/systemd/systemd-socket-proxyd 127.0.0.1:4646"  # for the keys
    await start(host, f"systemd-socket-activate -l {host.address}:4646 {proxy}")
    await host.until("nomad node status", "ready")
    await server.until(f"curl -fsS {URLS['$NOMAD']}/.well-known/jwks.json", "kid")
    await follow("Set up and run a job")
    tokens = await server.run("sudo raftreg acl token list --method nomad-workloads")
    assert "service web" in tokens
    assert "nomad-default-tasks" in tokens

    setup, *_, call = (s.command for s in moved(section(GUIDE, "Set up and run a job"), URLS))
    await server.run(setup)
    await server.run("sudo raftreg kv put app/web/greeting again")
    await host.until("nomad job deployments -latest web", "successful")
    await host.run("nomad job restart -yes -on-error fail -reschedule web")
    await host.until(call, "again")
    await host.run("nomad job stop -detach web")
    await host.until("! raftreg lookup web")
    await server.until("sudo raftreg acl token list --method nomad-workloads --json", "[]")
    await server.run(f"{setup} -destroy")
    assert "nomad" not in await server.run("sudo raftreg acl binding-rule list")
    await host.run("kill -INT $(cat nomad.pid)")


async def kubernetes(server, _host, follow):
    plane = "control_plane.sh ~ 127.0.0.1"
    await server.run(f"{plane} prepare && install -D kubeconfig .kube/config")
    await start(server, f"{plane} etcd")
    await start(server, f"{plane} apiserver --endpoint-reconciler-type none")
    await server.until("kubectl get --raw /readyz && kubectl get namespace default")
    await server.run("cp apiserver.crt ca.crt")
    await follow("Kubernetes")

    login = "raftreg login --method k8s --bearer-token-file api.jwt -- raftreg acl token read"
    await server.run("kubectl create token api > api.jwt")
    await server.run("kubectl annotate sa api consul.hashicorp.com/service-name=billing")
    assert "billing" in await server.run(login)
    await server.run("kubectl delete sa api")
    assert "the JWT is refused by Kubernetes" in await server.run(f"! {login}")
