"""Clusters of an earlier release, set up by hand as the pages of that release say.

`set_up` is for 0.2, by deploy/README.md and the pages on TLS and access control. `set_up_open`
follows only "By hand" in deploy/README.md of 0.5.
The release is unpacked in /srv/shared/release, so units and samples are its own.
"""

import asyncio
import shutil

from tests.hosts.cluster import Cluster, secret_in
from tests.hosts.load import unit
from tests.hosts.rig import Host
from tests.hosts.software import PYTHON

INSTALL = f"""sudo sh -ec '
    {PYTHON} -m venv /opt/raftreg
    /opt/raftreg/bin/pip install /srv/shared/release/raftreg-*.whl
    ln -s /opt/raftreg/bin/raftreg /usr/local/bin/raftreg'"""
_SECRETS = """
    mkdir secrets && cd secrets
    raftreg tls ca create
    for n in 1 2 3; do raftreg tls cert create --server --additional-ipaddress 10.0.0.1$n; done
    raftreg tls cert create --client
    raftreg tls cert create --cli
    openssl rand -base64 32 >encrypt.key
"""
_FILES = """
    cd /srv/shared/release/deploy
    install -m 0644 systemd/raftreg.sysusers.conf /usr/lib/sysusers.d/raftreg.conf
    systemd-sysusers
    install -d -m 0750 -g raftreg /etc/raftreg /etc/raftreg/services
    install -m 0644 systemd/*.service /etc/systemd/system/
    install -m 0640 -g raftreg config/{role}.toml /etc/raftreg/
"""
_CERTIFICATES = """
    cd /srv/shared/secrets
    install -m 0640 -g raftreg consul-agent-ca.pem {files} /etc/raftreg/
    install -o reader -m 0600 consul-agent-ca* dc1-cli-* ~reader
"""
_TLS = """[tls]
cert_file = "/etc/raftreg/{name}.pem"
key_file = "/etc/raftreg/{name}-key.pem"
ca_file = "/etc/raftreg/consul-agent-ca.pem"
"""
_VARIABLES = """
export RAFTREG_CACERT=~/consul-agent-ca.pem
export RAFTREG_CLIENT_CERT=~/dc1-cli-consul-0.pem RAFTREG_CLIENT_KEY=~/dc1-cli-consul-0-key.pem
"""
_ANONYMOUS = "00000000-0000-0000-0000-000000000002"
_DISCOVERY = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'


async def set_up(cluster: Cluster) -> None:
    """Set a cluster up on hosts that have the release. The reader's shell gets its variables."""
    first = cluster["server-1"]
    await first.run(f"set -e{_SECRETS}")
    shutil.copytree(first.home / "secrets", cluster.rig.shared / "secrets")
    await asyncio.gather(*(_server(host, number) for number, host in enumerate(cluster.servers)))
    token = secret_in(await first.until("raftreg acl bootstrap --json"))
    for host in cluster.hosts.values():
        _export(host, f"export RAFTREG_HTTP_TOKEN={token}\n")
    await first.run(f"raftreg acl policy create discovery --rules '{_DISCOVERY}'")
    await first.run(f"raftreg acl token update {_ANONYMOUS} --policy discovery")
    await asyncio.gather(*(_agent(host, first) for host in cluster.agents))
    await first.run("raftreg acl enforce")


async def set_up_open(cluster: Cluster) -> None:
    """Set a cluster up without TLS and access control, and even without the key for Raft."""

    async def start(host: Host) -> None:
        role = unit(host).removeprefix("raftreg-")
        await host.run(f"sudo bash -ec '{_FILES.format(role=role)}'")
        await host.run(f"sudo sed -i /^encrypt_key_file/d /etc/raftreg/{role}.toml")
        await host.run(f"sudo systemctl enable --now {unit(host)}")

    await asyncio.gather(*map(start, cluster.servers))
    await asyncio.gather(*map(start, cluster.agents))


async def _server(host: Host, number: int) -> None:
    name = f"dc1-server-consul-{number}"
    await _install(host, "server", f"encrypt.key {name}*")
    settings = host.path("/etc/raftreg/server.toml")
    text = settings.read_text().replace("\n[acl]\n", "\n[acl]\nenabled = true\n")
    text = text.replace("\n[tls]\n", f"\n{_TLS.format(name=name)}verify_client = true\n")
    settings.write_text(f"http_port = -1\nhttps_port = 8501\n{text}")
    _export(host, f"export RAFTREG_HTTP_ADDR=https://{host.address}:8501\n")
    await host.run("sudo systemctl enable --now raftreg-server")


async def _agent(host: Host, server: Host) -> None:
    name = "dc1-client-consul-0"
    await _install(host, "agent", f"{name}*")
    rights = f"--node-identity {host.name} --service-identity web"
    token = secret_in(await server.run(f"raftreg acl token create {rights} --json"))
    await host.run(f"echo {token} | sudo install -m 0640 -g raftreg /dev/stdin /etc/raftreg/token")
    settings = host.path("/etc/raftreg/agent.toml")
    text = settings.read_text()
    text = text.replace("\n[acl]\n", '\n[acl]\nagent_token_file = "/etc/raftreg/token"\n')
    settings.write_text(text.replace("\n[tls]\n", f"\n{_TLS.format(name=name)}outgoing = true\n"))
    await host.run("sudo systemctl enable --now raftreg-agent")


async def _install(host: Host, role: str, files: str) -> None:
    await host.run(f"sudo bash -ec '{_FILES.format(role=role)}{_CERTIFICATES.format(files=files)}'")
    _export(host, _VARIABLES)


def _export(host: Host, lines: str) -> None:
    with (host.home / ".profile").open("a") as profile:
        profile.write(lines)
