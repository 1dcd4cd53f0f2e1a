"""Tokens of the nemesis, the clients and the programs of the mesh. Hosts get theirs by joining.

Each program and each kind of client has a token with the rights that it needs, and no more. Only
the nemesis, which does the work of an operator, has a management token.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final

from jepsen_like.mesh import layout
from raftreg.runtime.clock import new_id

#: Rights of every workload: to change what has a name of its own, and to see instances on any host.
COMMON_RULES: Final = """\
key_prefix "jepsen/" { policy = "write" }
service_prefix "jepsen-" { policy = "write" }
node_prefix "jepsen-" { policy = "write" }
node_prefix "" { policy = "read" }
session_prefix "jepsen-" { policy = "write" }
"""
_PAUSE_S: Final = 0.05
_SERVICES: Final = (layout.API, layout.SHOP, layout.GUEST)


class AccessControl:
    """The tokens that the harness creates.

    Args:
        rules: Rights of the clients.

    Attributes:
        operator: Management token. Unlike that of a server, it outlasts all replacements.
        clients: Token of the clients.
    """

    def __init__(self, rules: str) -> None:
        self.operator, self.clients = new_id(), new_id()
        self._rules = rules
        self._services = {service: new_id() for service in _SERVICES}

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
        yield "/v1/acl/policy", {"Name": "clients", "Rules": self._rules}
        for policy, secret in (("clients", self.clients), ("global-management", self.operator)):
            yield "/v1/acl/token", _token(policy, secret, Policies=[{"Name": policy}])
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
