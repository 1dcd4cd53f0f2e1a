"""/v1/datacenters: an operator lists, changes and removes other datacenters."""

from collections.abc import Iterable

import msgspec
from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.access.table import AclTable
from raftreg.core.changes import fold
from raftreg.core.commands import ConfigSet
from raftreg.core.datacenters.directory import directory_of
from raftreg.core.datacenters.records import DatacenterGrant, DatacenterRemove
from raftreg.core.results import quoted
from raftreg.core.snapshots.lineage import lineage_entry
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import Need
from raftreg.http.operation import route
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_body import body_as
from raftreg.schema.datacenters import (
    DATACENTER_PATH,
    DATACENTERS_PATH,
    RESUME_PATH,
    DatacenterGrantsBody,
    DatacenterJson,
    DatacentersJson,
)
from raftreg.server.access.base import WRITE, AclEndpoints
from raftreg.server.context import Context
from raftreg.server.datacenters.remote import Remote
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.history.actors import actor_of

_UNKNOWN = {404: "no such datacenter"}


class DatacenterRoutes(AclEndpoints):
    """Endpoints of `raftreg datacenter list`, `resume`, `update` and `remove`."""

    def __init__(self, context: Context, remotes: Remotes) -> None:
        super().__init__(context)
        self._remotes = remotes

    @route(
        f"GET {DATACENTERS_PATH}", needs=Need(Resource.OPERATOR, Level.READ), answer=DatacentersJson
    )
    async def list_all(self, request: web.Request) -> Reply:
        """Lists the other datacenters with their state, as this server sees it."""
        del request
        await self._context.reads.ready(ReadOptions(consistency=Consistency.STALE))
        return self._list()

    @route(f"PUT {RESUME_PATH}", needs=WRITE, answer=DatacentersJson)
    async def resume(self, request: web.Request) -> Reply:
        """Makes a recovered cluster its datacenter again, and lists the others."""
        await self._read(request)
        lineage = self._remotes.own.lineage()
        if lineage.paused:
            entry = lineage_entry(msgspec.structs.replace(lineage, paused=()))
            await self._context.writes.propose(ConfigSet(entry=entry), actor_of(request))
        return self._list()

    def _list(self) -> Reply:
        name = directory_of(self._context.machine.state.config).name or self._datacenter
        others = tuple(datacenter_json(each, self.table) for each in self._remotes.nearest_first())
        return Reply(msgspec.json.encode(DatacentersJson(name=name, datacenters=others)))

    @route(
        f"PUT {DATACENTER_PATH}/{{name}}",
        needs=WRITE,
        body=DatacenterGrantsBody,
        answer=DatacenterJson,
        also=_UNKNOWN,
    )
    async def update(self, request: web.Request) -> Reply:
        """Changes what another datacenter may do here."""
        body, name = await body_as(request, DatacenterGrantsBody), fold(request.match_info["name"])
        await self._read(request)
        policies = None if body.policies is None else policy_ids(self.table, body.policies)
        command = DatacenterGrant(name=name, services=body.services, policies=policies)
        await self._context.writes.run(request, command)
        if (remote := await self._remotes.find(name)) is None:
            raise self._remotes.unknown(name)
        return Reply(msgspec.json.encode(datacenter_json(remote, self.table)))

    @route(f"DELETE {DATACENTER_PATH}/{{name}}", needs=WRITE, answer=bool, also=_UNKNOWN)
    async def remove(self, request: web.Request) -> Reply:
        """Removes another datacenter, without contact to it."""
        command = DatacenterRemove(name=fold(request.match_info["name"]))
        await self._context.writes.run(request, command)
        return Reply(TRUE)


def datacenter_json(remote: Remote, table: AclTable) -> DatacenterJson:
    """Return the state of another datacenter, as this server sees it."""
    copy, terms = remote.copy, remote.row.terms
    policies = filter(None, map(table.policies.get, terms.policies))
    return DatacenterJson(
        name=remote.name,
        state="down" if copy.is_down else "up",
        reason=remote.reason if copy.is_down else "",
        rtt_s=remote.rtt_s,
        age_s=copy.age_s,
        instances=copy.catalog.instance_count,
        services=terms.services,
        policies=tuple(policy.name for policy in policies),
        addresses=remote.row.profile.addresses,
        insecure=terms.insecure,
        paused=remote.is_paused,
        ignored=remote.is_ignored,
    )


def policy_ids(table: AclTable, names: Iterable[str]) -> tuple[str, ...]:
    """Return the ids of policies. Raises `InvalidRequest` for an unknown name."""
    ids = []
    for name in names:
        if (policy := table.policy_named(name)) is None:
            raise InvalidRequest(f"no policy {quoted(name)}: see `raftreg acl policy list`")
        ids.append(policy.id)
    return tuple(dict.fromkeys(ids))
