"""Prepared queries: `client.query`."""

from collections.abc import Mapping
from typing import Any

import msgspec

from raftreg.client import records
from raftreg.client.options import DEFAULT_READ, Read, flag, segment
from raftreg.client.records import QueryResult
from raftreg.client.requester import Requester

#: Consul's JSON object of a prepared query, see https://developer.hashicorp.com/consul/api-docs/query.
Definition = Mapping[str, Any]
_Definitions = list[dict[str, Any]]  # inside QueryAPI, `list` is a method


class _Created(msgspec.Struct, frozen=True):
    id: str = msgspec.field(name="ID")


class _Explained(msgspec.Struct, frozen=True):
    query: dict[str, Any] = msgspec.field(name="Query")


class QueryAPI:
    """Prepared queries: look-ups that are stored in the registry under an id and a name."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def create(self, definition: Definition) -> str:
        """Create a query; return its id.

        Raises:
            InvalidRequest: The definition is invalid, or its name is taken.
        """
        response = await self._client.request("POST", "/v1/query", json=dict(definition))
        created: _Created = response.json(_Created)
        return created.id

    async def update(self, query_id: str, definition: Definition) -> None:
        """Replace a query; without a `Name` it keeps the old one.

        Raises:
            NotFound: There is no query with this id.
            InvalidRequest: As for `create`.
        """
        path = f"/v1/query/{segment(query_id)}"
        await self._client.request("PUT", path, json=dict(definition))

    async def delete(self, query_id: str) -> None:
        """Delete a query.

        Raises:
            NotFound: There is no query with this id.
        """
        await self._client.request("DELETE", f"/v1/query/{segment(query_id)}")

    async def get(self, query_id: str, *, read: Read = DEFAULT_READ) -> dict[str, Any] | None:
        """Return a query as Consul's JSON object; None when there is no query with this id."""
        path = f"/v1/query/{segment(query_id)}"
        response = await self._client.request("GET", path, params=read.params(), accept=(200, 404))
        if response.status == 404:
            return None
        (found,) = response.json(list[dict[str, Any]])
        definition: dict[str, Any] = found
        return definition

    async def list(self, *, read: Read = DEFAULT_READ) -> _Definitions:
        """Return all queries, sorted by id."""
        response = await self._client.request("GET", "/v1/query", params=read.params())
        found: _Definitions = response.json(_Definitions)
        return found

    async def execute(
        self,
        id_or_name: str,
        *,
        near: str = "",
        limit: int = 0,
        connect: bool = False,
        read: Read = DEFAULT_READ,
        headers: Mapping[str, str] | None = None,
        deadline_s: float | None = None,
    ) -> QueryResult | None:
        """Execute a query.

        Args:
            id_or_name: Id or name of the query; for a template, any name that starts with its own.
            near: Node to sort by distance from (also `_agent`, `_ip`); "": as the query defines.
            limit: Maximum number of instances; 0: all.
            connect: Only Connect-capable instances.
            read: Options of the read.
            headers: Further headers.
            deadline_s: As in `RegistryClient.request`.

        Returns:
            The result; None when there is no such query.
        """
        response = await self._client.request(
            "GET",
            f"/v1/query/{segment(id_or_name)}/execute",
            params=read.params(near=near or None, limit=limit or None, connect=flag(connect)),
            headers=headers,
            deadline_s=deadline_s,
            accept=(200, 404),
        )
        return None if response.status == 404 else records.query_result(response)

    async def explain(self, name: str, *, read: Read = DEFAULT_READ) -> dict[str, Any] | None:
        """Return the query that a name selects, as a rendered template; None if there is none."""
        path = f"/v1/query/{segment(name)}/explain"
        response = await self._client.request("GET", path, params=read.params(), accept=(200, 404))
        if response.status == 404:
            return None
        explained: _Explained = response.json(_Explained)
        return explained.query
