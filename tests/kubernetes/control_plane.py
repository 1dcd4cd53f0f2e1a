"""Kubernetes without nodes, on loopback: real etcd, API server and controllers."""

import json
import os
import ssl
from pathlib import Path
from typing import Any

import aiohttp

from tests.examples.programs import Program, Programs
from tests.support.shell import Shell
from tests.support.tools import KUBERNETES, find
from tests.support.waiting import until

_SCRIPT = Path(__file__).with_suffix(".sh")


class ControlPlane:
    """A control plane. No pod runs, so tests write the status of pods and nodes themselves.

    Args:
        directory: Gets its data, credentials and logs.
        host: A loopback address of its own.
    """

    def __init__(self, directory: Path, host: str) -> None:
        find("kube-apiserver", KUBERNETES)
        self.address = f"https://{host}:6443"
        self.ca_file = directory / "apiserver.crt"
        self.admin_token_file = directory / "admin.token"
        #: Runs `kubectl` and `helm` as the administrator.
        self.shell = Shell(
            directory,
            {
                "PATH": f"{KUBERNETES}{os.pathsep}{os.environ['PATH']}",
                "HOME": str(directory),
                "KUBECONFIG": str(directory / "kubeconfig"),
            },
        )
        self._command = (str(_SCRIPT), str(directory), host)
        self._programs = Programs(directory)

    async def start(self) -> None:
        """Start all programs, and wait until the controllers work."""
        await self.shell.run(" ".join((*self._command, "prepare")))
        self._start("etcd")
        await self.start_api()
        # Without kubelets no node reports, and that controller would make all pods unready.
        self._start("controllers", "--controllers=*,-node-lifecycle-controller")
        await self._until_found("/api/v1/namespaces/default/serviceaccounts/default")

    async def start_api(self) -> None:
        """Start the API server, and wait until it is ready."""
        # Kubernetes refuses a loopback address as the endpoint of its own Service.
        self._api = self._start("apiserver", "--endpoint-reconciler-type=none")
        await self._until_found("/readyz")

    def kill_api(self) -> None:
        """Kill the API server."""
        self._api.kill()

    def stop(self) -> None:
        """Kill all programs."""
        for program in self._programs.started:
            program.kill()

    async def request(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        """Send a request as the administrator, and assert success. PATCH sends a merge patch."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {
            "Authorization": f"Bearer {self.admin_token_file.read_text().strip()}",
            "Content-Type": f"application/{kind}",
        }
        data = None if body is None else json.dumps(body)
        tls = ssl.create_default_context(cafile=self.ca_file)  # noqa: TID251
        async with (
            aiohttp.ClientSession(self.address, headers=headers) as session,
            session.request(method, path, data=data, ssl=tls) as response,
        ):
            text = await response.text()
        assert response.ok, f"{method} {path}: {response.status} {text}"
        return json.loads(text) if response.content_type == "application/json" else {}

    def _start(self, *arguments: str) -> Program:
        command = (*self._command, *arguments)
        return self._programs.start(arguments[0], command, env=self.shell.environment)

    async def _until_found(self, path: str) -> None:
        async def found() -> bool:
            await self.request("GET", path)
            return True

        await until(path, found, limit_s=180, poll_s=0.3)
