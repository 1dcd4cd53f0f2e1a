"""Access control of a cluster that refuses requests without permission from its first moment.

Each process and each kind of client has a token with the rights that it needs, and no more. Only
the nemesis, which does the work of an operator, has a management token.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from jepsen_like.mesh import layout
from raftreg.clock import new_id

#: Rights of every workload: to change what has a name of its own, and to see instances on any host.
COMMON_RULES: Final = """\
key_prefix "jepsen/" { policy = "write" }
service_prefix "jepsen-" { policy = "write" }
node_prefix "jepsen-" { policy = "write" }
node_prefix "" { policy = "read" }
session_prefix "jepsen-" { policy = "write" }
"""
_DISCOVERY_RULES: Final = """\
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
"""
_PAUSE_S: Final = 0.05
_SERVICES: Final = (layout.API, layout.SHOP, layout.GUEST)
_SETTINGS: Final = """\
[acl]
enabled = true
enforce = true
[acl.tokens]
agent = "{agent}"
dns = "{dns}"
"""


class AccessControl:
    """Tokens of a cluster, and the settings that turn access control on.

    Args:
        rules: Rights of the clients.
        hosts: Names of all servers and agents.

    Attributes:
        operator: Management token.
        clients: Token of the clients.
    """

    def __init__(self, rules: str, hosts: Iterable[str]) -> None:
        self.operator, self.clients, self._dns = (new_id() for _ in range(3))
        self._rules = {"clients": rules, "discovery": _DISCOVERY_RULES}
        self._hosts = {host: new_id() for host in hosts}
        self._services = {service: new_id() for service in _SERVICES}

    def write_settings(self, host: str, file: Path, *, server: bool) -> None:
        """Write the settings of a server or agent. Only the owner may read them."""
        text = _SETTINGS.format(agent=self._hosts[host], dns=self._dns)
        if server:
            text += f'initial_management = "{self.operator}"\n'
        file.touch(mode=0o600)
        file.write_text(text, "ascii")

    def environment(self, what: str) -> dict[str, str]:
        """Return the environment variables of a program of the mesh."""
        service = layout.API if what == layout.SIDECAR else what
        return {"RAFTREG_HTTP_TOKEN": self._services[service]}

    async def create(self, ask: Callable[[str, str, Any], Awaitable[Any]]) -> None:
        """Create all policies and tokens. Each request is repeated until it succeeds.

        Args:
            ask: Sends a request, given as path, method and body; returns the decoded answer.
        """
        for path, body in self._requests():
            while True:
                if _is_created(await ask(path, "PUT", body)):
                    break
                await asyncio.sleep(_PAUSE_S)

    def _requests(self) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield path and body of the requests that create the policies and tokens."""
        for name, rules in self._rules.items():
            yield "/v1/acl/policy", {"Name": name, "Rules": rules}
        for name, secret in (("clients", self.clients), ("discovery", self._dns)):
            yield "/v1/acl/token", _token(name, secret, Policies=[{"Name": name}])
        for host, secret in self._hosts.items():
            identity = {"NodeName": host, "Datacenter": "dc1"}
            yield "/v1/acl/token", _token(host, secret, NodeIdentities=[identity])
        for service, secret in self._services.items():
            identities = [{"ServiceName": service}]
            yield "/v1/acl/token", _token(service, secret, ServiceIdentities=identities)


def _token(description: str, secret: str, **grants: list[dict[str, str]]) -> dict[str, Any]:
    return {"Description": description, "SecretID": secret, **grants}


def _is_created(answer: Any) -> bool:
    """Return whether an answer to one of the requests says that the policy or token exists."""
    if not isinstance(answer, dict):
        return False
    return "CreateIndex" in answer or "already" in json.dumps(answer)
