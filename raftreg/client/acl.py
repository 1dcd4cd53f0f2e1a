"""Access control: `client.acl`."""

from collections.abc import Mapping
from typing import Any

from raftreg.client.http import TOKEN_HEADER
from raftreg.client.options import DEFAULT_READ, ParamValue, Read, segment
from raftreg.client.requester import Requester

#: Consul's JSON object of a token, policy or role; see
#: https://developer.hashicorp.com/consul/api-docs/acl.
Definition = Mapping[str, Any]
Row = dict[str, Any]


class AclAPI:
    """Tokens, policies and roles, as Consul's JSON objects."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def bootstrap(self, secret: str = "") -> Row:
        """Create the first management token and return it. The client does not retry.

        Args:
            secret: Its secret, a UUID; "" for a random one.

        Raises:
            Forbidden: There has been a bootstrap.
        """
        body = {"BootstrapSecret": secret} if secret else {}
        response = await self._client.request(
            "PUT", "/v1/acl/bootstrap", json=body, idempotent=False
        )
        return _row(response.json(Row))

    async def login(self, method: str, jwt: str, meta: Mapping[str, str] | None = None) -> Row:
        """Exchange a JWT for a token by an auth method. `meta` goes into its description.

        Raises:
            Forbidden: The JWT is refused, or no binding rule matches.
            IssuerDown: The JWT can't be verified now.
        """
        body = {"AuthMethod": method, "BearerToken": jwt, "Meta": dict(meta or {})}
        return _row((await self._client.request("POST", "/v1/acl/login", json=body)).json(Row))

    async def logout(self, secret: str = "") -> None:
        """Delete the client's token, or another. Raises `Forbidden` unless it is of a login."""
        headers = {TOKEN_HEADER: secret} if secret else None
        await self._client.request("POST", "/v1/acl/logout", headers=headers)

    # -- tokens ------------------------------------------------------------------------------

    async def tokens(
        self, *, policy: str = "", role: str = "", service: str = "", read: Read = DEFAULT_READ
    ) -> list[Row]:
        """Return all tokens, without secrets.

        Args:
            policy: Only tokens that link to the policy with this id.
            role: Only tokens that link to the role with this id.
            service: Only tokens with the identity of this service.
            read: Options of the read.
        """
        return await self._list(
            "tokens",
            read.params(policy=policy or None, role=role or None, servicename=service or None),
        )

    async def token(self, accessor: str, *, read: Read = DEFAULT_READ) -> Row | None:
        """Return a token; None if it does not exist. Its secret is only shown while it is new."""
        return await self._get(f"token/{segment(accessor)}", read)

    async def own_token(self, secret: str = "") -> Row:
        """Return the client's token, or the one with another secret.

        Raises:
            Forbidden: The token does not exist.
        """
        headers = {TOKEN_HEADER: secret} if secret else None
        response = await self._client.request("GET", "/v1/acl/token/self", headers=headers)
        return _row(response.json(Row))

    async def create_token(self, definition: Definition) -> Row:
        """Create a token and return it with its secret, which can't be read later."""
        return await self._put("token", definition)

    async def update_token(self, accessor: str, definition: Definition) -> Row:
        """Replace the links and the description of a token; see `_put` for the errors."""
        return await self._put(f"token/{segment(accessor)}", definition)

    async def clone_token(self, accessor: str, description: str = "") -> Row:
        """Create a token with the rights of another one, and return it with its secret."""
        body = {"Description": description}
        return await self._put(f"token/{segment(accessor)}/clone", body)

    async def rotate_token(self, accessor: str, secret: str, grace_s: float = 30.0) -> None:
        """Give a token a new secret, a random UUID. The old one stays valid for `grace_s`."""
        body = {"SecretID": secret, "GraceSeconds": grace_s}
        await self._client.request("PUT", f"/v1/acl/token/{segment(accessor)}/rotate", json=body)

    async def delete_token(self, accessor: str) -> None:
        """Delete a token; it need not exist."""
        await self._client.request("DELETE", f"/v1/acl/token/{segment(accessor)}")

    # -- policies ----------------------------------------------------------------------------

    async def policies(self, *, read: Read = DEFAULT_READ) -> list[Row]:
        """Return all policies, without rules."""
        return await self._list("policies", read.params())

    async def policy(self, policy_id: str, *, read: Read = DEFAULT_READ) -> Row | None:
        """Return a policy by its id; None if it does not exist."""
        return await self._get(f"policy/{segment(policy_id)}", read)

    async def policy_named(self, name: str, *, read: Read = DEFAULT_READ) -> Row | None:
        """Return a policy by its name; None if it does not exist."""
        return await self._get(f"policy/name/{segment(name)}", read)

    async def create_policy(self, definition: Definition) -> Row:
        """Create a policy and return it; see `_put` for the errors."""
        return await self._put("policy", definition)

    async def update_policy(self, policy_id: str, definition: Definition) -> Row:
        """Replace a policy and return it; see `_put` for the errors."""
        return await self._put(f"policy/{segment(policy_id)}", definition)

    async def delete_policy(self, policy_id: str) -> None:
        """Delete a policy; it need not exist. Tokens and roles lose its rights."""
        await self._client.request("DELETE", f"/v1/acl/policy/{segment(policy_id)}")

    # -- roles -------------------------------------------------------------------------------

    async def roles(self, *, policy: str = "", read: Read = DEFAULT_READ) -> list[Row]:
        """Return all roles, or those that link to the policy with this id."""
        return await self._list("roles", read.params(policy=policy or None))

    async def role(self, role_id: str, *, read: Read = DEFAULT_READ) -> Row | None:
        """Return a role by its id; None if it does not exist."""
        return await self._get(f"role/{segment(role_id)}", read)

    async def role_named(self, name: str, *, read: Read = DEFAULT_READ) -> Row | None:
        """Return a role by its name; None if it does not exist."""
        return await self._get(f"role/name/{segment(name)}", read)

    async def create_role(self, definition: Definition) -> Row:
        """Create a role and return it; see `_put` for the errors."""
        return await self._put("role", definition)

    async def update_role(self, role_id: str, definition: Definition) -> Row:
        """Replace a role and return it; see `_put` for the errors."""
        return await self._put(f"role/{segment(role_id)}", definition)

    async def delete_role(self, role_id: str) -> None:
        """Delete a role; it need not exist. Tokens lose its rights."""
        await self._client.request("DELETE", f"/v1/acl/role/{segment(role_id)}")

    # -- shared ------------------------------------------------------------------------------

    async def _list(self, path: str, params: Mapping[str, ParamValue]) -> list[Row]:
        response = await self._client.request("GET", f"/v1/acl/{path}", params=params)
        found: list[Row] = response.json(list[Row])
        return found

    async def _get(self, path: str, read: Read) -> Row | None:
        response = await self._client.request(
            "GET", f"/v1/acl/{path}", params=read.params(), accept=(200, 404)
        )
        return None if response.status == 404 else _row(response.json(Row))

    async def _put(self, path: str, definition: Definition) -> Row:
        """Write an object and return it.

        Raises:
            InvalidRequest: It is invalid, or its name is taken.
            NotFound: The object to replace does not exist.
        """
        response = await self._client.request("PUT", f"/v1/acl/{path}", json=dict(definition))
        return _row(response.json(Row))


def _row(found: Any) -> Row:
    row: Row = found
    return row
