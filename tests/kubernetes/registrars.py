"""A registry that enforces access control, and registrars with the least permissions."""

import json
import sys
import uuid
from pathlib import Path

from raftreg.client import RegistryClient
from raftreg_cli.kubernetes.names import LOCKS
from raftreg_cli.kubernetes.rules import registrar_rules
from tests.e2e.cluster import Cluster, clean_environment, raftreg
from tests.examples.programs import Program, Programs
from tests.kubernetes.control_plane import ControlPlane
from tests.support.shell import Shell
from tests.support.waiting import eventually, until

SECRET = "6f1b6a0e-0a1e-4d5a-8c1a-111111111111"
NODE, NODE_ADDRESS = "worker", "192.0.2.7"
SYNC = "consul.hashicorp.com/service-sync"
_SETTINGS = f"""
session_ttl_multiplier = 1
lease_ttl_s = 3600  # nobody renews the leases of the hosts that tests make up
[acl]
enabled = true
enforce = true
[acl.tokens]
initial_management = "{SECRET}"
agent = "{SECRET}"
dns = "{SECRET}"
"""
_RBAC = """
kubectl create serviceaccount registrar
kubectl create clusterrole test-registrar --verb=list,watch --resource=services,nodes
kubectl create clusterrole test-slices --verb=list,watch,create,update,delete \\
  --resource=endpointslices.discovery.k8s.io
kubectl create clusterrole test-id --verb=get --resource=namespaces --resource-name=kube-system
for role in test-registrar test-slices test-id; do
  kubectl create clusterrolebinding $role --clusterrole=$role --serviceaccount=default:registrar
done
"""


async def prepare(plane: ControlPlane) -> str:
    """Create a node for pods and the service account of registrars; return its token."""
    addresses = [{"type": "InternalIP", "address": NODE_ADDRESS}]
    node = {"metadata": {"name": NODE}, "status": {"addresses": addresses}}
    await plane.request("POST", "/api/v1/nodes", node)
    await plane.shell.run(f"set -e{_RBAC}")
    return await plane.shell.run("kubectl create token registrar --duration=24h")


def start_registry(cluster: Cluster, directory: Path) -> None:
    """Start the servers."""
    (directory / "server.toml").write_text(_SETTINGS)
    for server in cluster.servers:
        server.flags = ["--config", str(directory / "server.toml")]
    cluster.start()


class Site:
    """A namespace with its registrars, whose cluster has the name of the namespace."""

    def __init__(
        self, plane: ControlPlane, registry: Cluster, name: str, account: str, directory: Path
    ) -> None:
        self.plane, self.registry, self.name, self.node = plane, registry, name, f"k8s-{name}"
        self.server = registry.servers[0]
        self.admin = RegistryClient(self.server.url, token=SECRET, timeout_s=60)
        self.programs = Programs(directory)
        path = f"{Path(sys.executable).parent}:{plane.shell.environment['PATH']}"
        variables = {"PATH": path, "RAFTREG_HTTP_ADDR": self.server.url, "RAFTREG_TOKEN": SECRET}
        self.shell = Shell(directory, clean_environment() | plane.shell.environment | variables)
        self.token_file, self._account_file = directory / "token", directory / "account"
        self.token_file.write_text(str(uuid.uuid5(uuid.NAMESPACE_DNS, name)))
        self._account_file.write_text(account)

    async def permit(self, more: str = "") -> None:
        """Create the registrar's token, or change its rules: the least ones, and `more`."""
        acl = self.admin.acl
        body = {"Name": self.name, "Rules": registrar_rules(self.name) + more}
        if policy := await acl.policy_named(self.name):
            await acl.update_policy(policy["ID"], body)
        else:
            await acl.create_policy(body)
            secret = self.token_file.read_text()
            await acl.create_token({"SecretID": secret, "Policies": [{"Name": self.name}]})

    def start(self, *flags: str) -> Program:
        """Start a registrar."""
        command = raftreg(
            *("kubernetes", "run", "--cluster", self.name, "--namespace", self.name, *flags),
            *("--kube-addr", self.plane.address, "--kube-ca-file", str(self.plane.ca_file)),
            *("--kube-token-file", str(self._account_file)),
        )
        variables = {
            "RAFTREG_HTTP_ADDR": self.server.url,
            "RAFTREG_HTTP_TOKEN_FILE": str(self.token_file),
            "RAFTREG_LOG_FORMAT": "json",
        }
        return self.programs.start("registrar", command, env=variables)

    async def holder(self) -> str | None:
        """Return the session that holds the lock."""
        entry = await self.admin.kv.get(LOCKS + self.node)
        return entry and entry.session

    def path(self, kind: str, name: str = "") -> str:
        """Return the path of a collection or an object in the namespace."""
        group = "apis/discovery.k8s.io" if kind == "endpointslices" else "api"
        return f"/{group}/v1/namespaces/{self.name}/{kind}/{name}".removesuffix("/")

    async def service(self, name: str, annotations: dict | None = None, **spec: object) -> dict:
        """Create a Service; by default an exported one, for the pods of its name."""
        annotations = {SYNC: "true"} if annotations is None else annotations
        ports = [{"name": "http", "port": 80, "targetPort": "web"}]
        body = {
            "metadata": {"name": name, "annotations": annotations},
            "spec": {"selector": {"app": name}, "ports": ports, **spec},
        }
        return await self.plane.request("POST", self.path("services"), body)

    async def annotate(self, name: str, annotations: dict) -> None:
        """Change annotations of a Service; None removes one."""
        body = {"metadata": {"annotations": annotations}}
        await self.plane.request("PATCH", self.path("services", name), body)

    async def pod(self, name: str, address: str, *, port: int = 8080) -> None:
        """Create a ready pod. The pod `web-1` belongs to the Service `web`."""
        context = {
            "allowPrivilegeEscalation": False,
            "runAsNonRoot": True,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        }
        ports = [{"name": "web", "containerPort": port}]
        container = {"name": "a", "image": "a", "ports": ports, "securityContext": context}
        body = {
            "metadata": {"name": name, "labels": {"app": name.rpartition("-")[0]}},
            "spec": {"containers": [container], "nodeName": NODE},
        }
        await self.plane.request("POST", self.path("pods"), body)
        await self.set_ready(name, is_ready=True, podIP=address, podIPs=[{"ip": address}])

    async def set_ready(self, pod: str, *, is_ready: bool, **more: object) -> None:
        """Write the status of a pod, as a kubelet does."""
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        body = {"status": {"phase": "Running", "conditions": conditions, **more}}
        await self.plane.request("PATCH", self.path("pods", f"{pod}/status"), body)

    async def delete(self, kind: str, name: str, grace_s: int = 0) -> None:
        """Delete an object. With a grace period, a pod terminates for ever: there is no kubelet."""
        await self.plane.request("DELETE", f"{self.path(kind, name)}?gracePeriodSeconds={grace_s}")

    async def exported(self, service: str) -> dict[str, str]:
        """Return the status of each instance of a service of the namespace, by address and port."""
        entries = await self.admin.health.service(f"{service}-{self.name}")
        return {f"{each.address}:{each.service.port}": each.status.value for each in entries}

    async def until_exported(self, service: str, wanted: dict[str, str]) -> None:
        """Wait until `exported` has a result."""

        async def is_equal() -> bool:
            found = await self.exported(service)
            assert found == wanted, found
            return True

        await until(f"the instances of {service}", is_equal)

    async def slices(self, service: str) -> list[dict]:
        """Return the slices of a Service."""
        query = f"?labelSelector=kubernetes.io/service-name={service}"
        return (await self.plane.request("GET", self.path("endpointslices") + query))["items"]

    async def until_imported(self, service: str, wanted: dict[str, bool]) -> None:
        """Wait until a Service has these endpoints, by address and port, with this readiness."""

        async def is_equal() -> bool:
            found = {
                f"{row['addresses'][0]}:{each['ports'][0]['port']}": row["conditions"]
                for each in await self.slices(service)
                for row in each["endpoints"]
            }
            assert found == {key: {"ready": on, "serving": on} for key, on in wanted.items()}, found
            return True

        await until(f"the endpoints of {service}", is_equal)

    async def register(
        self, service: str, address: str, port: int, status: str = "passing"
    ) -> None:
        """Register an instance outside of Kubernetes, on a node of its own."""
        name = f"{service}-{self.name}"
        await self.admin.catalog.register(
            {
                "Node": f"{self.name}-{address}",
                "Address": address,
                "Service": {"Service": name, "Port": port},
                "Check": {"Name": "works", "ServiceID": name, "Status": status},
            }
        )


def logged(program: Program, event: str) -> list[dict]:
    """Return the log lines of an event."""
    lines = (line for line in program.text().split("\n")[:-1] if line.startswith("{"))
    return [line for line in map(json.loads, lines) if line["event"] == event]


async def until_logged(program: Program, text: str) -> None:
    """Wait until the log has a text."""
    await eventually(lambda: text in program.text(), 90)
