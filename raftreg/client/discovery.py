"""Nodes, services, health and distances: `client.catalog`, `.health` and `.coordinate`."""

from collections.abc import AsyncGenerator, Sequence
from typing import Any

from raftreg.client import records
from raftreg.client.deltas import Delta, Table, deltas
from raftreg.client.http import Response
from raftreg.client.options import DEFAULT_READ, Read, flag, segment
from raftreg.client.records import HealthEntry, NodeEntry, ServiceSummary
from raftreg.client.requester import Requester
from raftreg.client.watch import Change
from raftreg.model import Check, Node, NodeCoordinate, Status


class CatalogAPI:
    """Registered nodes and services, whatever their health."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def datacenters(self) -> list[str]:
        """Return the names of the datacenters."""
        response = await self._client.request("GET", "/v1/catalog/datacenters")
        found: list[str] = response.json(list[str])
        return found

    async def nodes(self, *, read: Read = DEFAULT_READ) -> list[Node]:
        """Return all nodes."""
        response = await self._client.request("GET", "/v1/catalog/nodes", params=read.params())
        return records.nodes(response)

    async def node(self, name: str, *, read: Read = DEFAULT_READ) -> NodeEntry | None:
        """Return a node, by name or id, with its instances; None when it does not exist."""
        response = await self._client.request(
            "GET", f"/v1/catalog/node/{segment(name)}", params=read.params(), accept=(200, 404)
        )
        return None if response.status == 404 else records.node_entry(response)

    async def services(self, *, read: Read = DEFAULT_READ) -> dict[str, list[str]]:
        """Return the tags of all services by name."""
        response = await self._client.request("GET", "/v1/catalog/services", params=read.params())
        return _tags_by_name(response)

    async def service(
        self, name: str, *, tags: Sequence[str] = (), read: Read = DEFAULT_READ
    ) -> list[HealthEntry]:
        """Return the instances of a service that have all these tags, whatever their health."""
        response = await self._client.request(
            "GET",
            f"/v1/catalog/service/{segment(name)}",
            params=read.params(tag=tuple(tags)),
        )
        return records.catalog_services(response)

    async def register(self, registration: dict[str, Any]) -> bool:
        """Register a node, optionally with a service and checks (Consul's JSON object).

        The result is True; failures raise an error.
        """
        response = await self._client.request("PUT", "/v1/catalog/register", json=registration)
        return bool(response.json(bool))

    async def deregister(self, node: str, *, service_id: str = "", check_id: str = "") -> bool:
        """Remove an instance or a check; if neither is given, the node with all its services.

        The result is True, also if there was nothing to remove.
        """
        body = {"Node": node, "ServiceID": service_id, "CheckID": check_id}
        response = await self._client.request(
            "PUT", "/v1/catalog/deregister", json={k: v for k, v in body.items() if v}
        )
        return bool(response.json(bool))

    def watch_services(
        self, *, read: Read = DEFAULT_READ, patience_s: float | None = None
    ) -> AsyncGenerator[Change[dict[str, list[str]]]]:
        """Yield names and tags of all services, now and after each change."""
        return self._client.watch(
            "/v1/catalog/services", _tags_by_name, params=read.params(), patience_s=patience_s
        )

    def watch_services_deltas(
        self, *, read: Read = DEFAULT_READ, patience_s: float | None = None
    ) -> AsyncGenerator[Delta[tuple[str, tuple[str, ...]]]]:
        """Yield added, changed and removed services; the first delta adds all."""
        return deltas(
            self._client,
            "/v1/catalog/services",
            Table(lambda row: (row["Name"], tuple(row["Tags"])), lambda row: row[0]),
            params=read.params(),
            patience_s=patience_s,
        )

    def watch_nodes(
        self, *, read: Read = DEFAULT_READ, patience_s: float | None = None
    ) -> AsyncGenerator[Change[list[Node]]]:
        """Yield all nodes, now and after each change."""
        return self._client.watch(
            "/v1/catalog/nodes", records.nodes, params=read.params(), patience_s=patience_s
        )


class HealthAPI:
    """Registered services with the status of their checks."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def service(
        self,
        name: str,
        *,
        passing: bool = False,
        tags: Sequence[str] = (),
        filter_: str = "",
        read: Read = DEFAULT_READ,
    ) -> list[HealthEntry]:
        """Return the instances of a service.

        Args:
            name: Name of the service.
            passing: Only instances whose checks all pass.
            tags: Only instances with all these tags.
            filter_: Only instances for which this filter expression is true.
            read: Options of the read.
        """
        response = await self._client.request(
            "GET",
            f"/v1/health/service/{segment(name)}",
            params=read.params(passing=flag(passing), tag=tuple(tags), filter=filter_ or None),
        )
        return records.health_entries(response)

    async def services(
        self,
        *,
        tags: Sequence[str] = (),
        status: Status | None = None,
        filter_: str = "",
        page_size: int = 100,
        read: Read = DEFAULT_READ,
    ) -> AsyncGenerator[ServiceSummary]:
        """Yield all services with their health, tags and metadata; requests them in pages.

        Args:
            tags: Only instances with all these tags.
            status: Only instances with this status.
            filter_: Filter expression over the summaries, such as `Critical == 0 and "v2" in Tags`.
            page_size: Services per request, at most 1,000.
            read: Options of the read.
        """
        chosen = read.params(
            **{"page-size": page_size},
            tag=tuple(tags),
            status=status.value if status else None,
            filter=filter_ or None,
        )
        after: str | None = None
        while after is None or after:
            response = await self._client.request(
                "GET", "/v1/health/services", params={**chosen, "after": after or None}
            )
            page = records.service_page(response)
            for summary in page.services:
                yield summary
            after = page.after

    async def node(self, name: str, *, read: Read = DEFAULT_READ) -> list[Check]:
        """Return all checks of a node and of its instances."""
        return await self._checks(f"node/{segment(name)}", read)

    async def checks(self, service: str, *, read: Read = DEFAULT_READ) -> list[Check]:
        """Return the checks of all instances of a service."""
        return await self._checks(f"checks/{segment(service)}", read)

    async def state(self, status: Status | None, *, read: Read = DEFAULT_READ) -> list[Check]:
        """Return all checks with this status; None: with any."""
        return await self._checks(f"state/{status.value if status else 'any'}", read)

    async def _checks(self, path: str, read: Read) -> list[Check]:
        response = await self._client.request("GET", f"/v1/health/{path}", params=read.params())
        return records.checks(response)

    def watch(
        self,
        name: str,
        *,
        passing: bool = False,
        tags: Sequence[str] = (),
        read: Read = DEFAULT_READ,
        patience_s: float | None = None,
    ) -> AsyncGenerator[Change[list[HealthEntry]]]:
        """Yield the instances of a service now and after each change of one of them."""
        return self._client.watch(
            f"/v1/health/service/{segment(name)}",
            records.health_entries,
            params=read.params(passing=flag(passing), tag=tuple(tags)),
            patience_s=patience_s,
        )

    def watch_deltas(
        self,
        name: str,
        *,
        passing: bool = False,
        tags: Sequence[str] = (),
        read: Read = DEFAULT_READ,
        patience_s: float | None = None,
    ) -> AsyncGenerator[Delta[HealthEntry]]:
        """Yield added, changed and removed instances of a service; the first delta adds all.

        Raises:
            RaftregError: As `deltas.deltas`.
        """
        return deltas(
            self._client,
            f"/v1/health/service/{segment(name)}",
            Table(records.health_entry, lambda entry: (entry.node.name, entry.service.id)),
            params=read.params(passing=flag(passing), tag=tuple(tags)),
            patience_s=patience_s,
        )


class CoordinateAPI:
    """Network coordinates of hosts."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def nodes(self, *, read: Read = DEFAULT_READ) -> list[NodeCoordinate]:
        """Return the coordinates of all nodes that have one, by node and segment."""
        response = await self._client.request("GET", "/v1/coordinate/nodes", params=read.params())
        return records.node_coordinates(response)

    async def node(self, name: str, *, read: Read = DEFAULT_READ) -> list[NodeCoordinate]:
        """Return the coordinates of a node, one per network segment; empty when it has none."""
        path = f"/v1/coordinate/node/{segment(name)}"
        response = await self._client.request("GET", path, params=read.params(), accept=(200, 404))
        return [] if response.status == 404 else records.node_coordinates(response)


def _tags_by_name(response: Response) -> dict[str, list[str]]:
    found: dict[str, list[str] | None] = response.json(dict[str, list[str] | None])
    return {name: tags or [] for name, tags in found.items()}
