"""Installs the Helm chart in the lab, for tests that need servers in Kubernetes."""

from dataclasses import dataclass
from pathlib import Path

from tests.support.shell import Shell
from tests.support.waiting import until

SERVER_NAME = "server.dc1.consul"


@dataclass(frozen=True)
class Release:
    """The release `raftreg`: the URL of its API for the node, its CA, and its management token."""

    address: str
    ca_file: Path
    token: str


async def install(shell: Shell, options: str = "") -> Release:
    """Install the release in the namespace of a shell, with options for Helm; see `connect`."""
    await shell.run("raftreg kubernetes secret | kubectl create -f -")
    await shell.run(
        f"helm install raftreg deploy/helm --set image=$IMAGE --wait --wait-for-jobs {options}"
    )
    return await connect(shell)


async def connect(shell: Shell) -> Release:
    """Let `raftreg` in a shell reach the installed release, with the management token."""
    host = await shell.run("kubectl get service raftreg -o jsonpath={.spec.clusterIP}")
    release = Release(
        f"https://{host}:8501", shell.directory / "ca.pem", await item(shell, "management-token")
    )
    release.ca_file.write_text(await item(shell, "ca.pem"))
    shell.environment |= {
        "RAFTREG_HTTP_ADDR": release.address,
        "RAFTREG_CACERT": str(release.ca_file),
        "RAFTREG_TLS_SERVER_NAME": SERVER_NAME,
        "RAFTREG_HTTP_TOKEN": release.token,
    }
    await shell.until("raftreg nodes")
    return release


async def delete(shell: Shell, objects: str, options: str = "") -> None:
    """Delete pods or claims of the servers, and wait until their UIDs are gone.

    kubectl's own wait can hang when the StatefulSet uses a name again at once.
    """
    uids = f"kubectl get {objects} --ignore-not-found -o jsonpath={{..metadata.uid}}"
    old = set((await shell.run(uids)).split())
    assert old, objects
    await shell.run(f"kubectl delete {objects} --wait=false {options}")

    async def are_gone() -> bool:
        return old.isdisjoint((await shell.run(uids)).split())

    await until(f"deletion of {objects}", are_gone, limit_s=180, poll_s=0.5)


async def item(shell: Shell, key: str) -> str:
    """Return an item of the release's Secret."""
    template = f'{{{{index .data "{key}" | base64decode}}}}'
    return await shell.run(f"kubectl get secret raftreg --template '{template}'")
