"""/v1/operator/autopilot: health of the servers, and the settings that define it.

https://developer.hashicorp.com/consul/api-docs/operator/autopilot. The settings are replicated, so
every server applies the same. `LastContactThreshold` and `MaxTrailingLogs` decide whether a server
is healthy. The others are stored and returned without effect: a dead server is removed by an
operator, or when another one with its name joins; a new server votes as soon as it has caught up;
redundancy zones and upgrade migrations belong to Consul Enterprise.
"""

import math
from contextlib import suppress
from typing import Annotated, Any, Final, Literal, TypedDict

import msgspec
from aiohttp import web

from raftreg.core import levels
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import ConfigSet
from raftreg.core.state import State
from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.http.access.permissions import Need
from raftreg.http.operation import Param, Unsigned, route
from raftreg.http.params import Consistency, ReadOptions, parse_uint
from raftreg.http.reply import FALSE, TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import options_of, query_of
from raftreg.model import ConfigEntry
from raftreg.raft.api import ReplicaStatus, Role, Server
from raftreg.schema.bodies import convert
from raftreg.schema.json import dumps
from raftreg.server.cluster.disks import DiskReport, Disks
from raftreg.server.cluster.json import ClusterHealthJson, ServerHealthJson
from raftreg.server.cluster.members import Member, members_of
from raftreg.server.cluster.status import READ_PARAMS, contact_age_s, last_contact, leaders_status
from raftreg.server.context import Context
from raftreg.server.expiry.silence import SILENCE, SilenceReport
from raftreg.server.handlers import Endpoints
from raftreg.version import CONSUL_API_VERSION

#: Kind and name of the configuration entry that holds the settings.
SETTINGS_ENTRY = ("raftreg-registry", "autopilot")
_NUMBER_MAX = 1 << 31


class AutopilotSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Consul's autopilot settings; the module says which of them have an effect.

    The JSON types and their parser are derived from these fields.

    Attributes:
        last_contact_threshold_s: A server without contact to the leader for longer is unhealthy.
        max_trailing_logs: A server that is more log entries behind the leader is unhealthy.
    """

    cleanup_dead_servers: bool = False
    last_contact_threshold_s: float = 0.2
    max_trailing_logs: int = 250
    min_quorum: int = 0
    server_stabilization_time_s: float = 0.0
    redundancy_zone_tag: str = ""
    disable_upgrade_migration: bool = True
    upgrade_version_tag: str = ""


DEFAULT_SETTINGS = AutopilotSettings()


def _json_name(field: str) -> str:
    """Return Consul's name of a setting: `CleanupDeadServers` for `cleanup_dead_servers`."""
    return "".join(word.capitalize() for word in field.removesuffix("_s").split("_"))


_FIELDS: Final = {
    _json_name(field.name): field for field in msgspec.structs.fields(AutopilotSettings)
}
#: Types of the fields of a request that differ from those of the settings.
_SENT_AS: Final = {float: str | int, int: Annotated[int, msgspec.Meta(ge=0, le=_NUMBER_MAX)]}
AutopilotBody: Any = msgspec.defstruct(
    "AutopilotBody",
    [
        (name, _SENT_AS.get(field.type, field.type), msgspec.UNSET)
        for name, field in _FIELDS.items()
    ],
    namespace={"__doc__": "Autopilot settings; a missing one gets its default."},
)
AutopilotJson: Any = msgspec.defstruct(
    "AutopilotJson",
    [(name, str if field.type is float else field.type) for name, field in _FIELDS.items()]
    + [("CreateIndex", int), ("ModifyIndex", int)],
    namespace={"__doc__": "Autopilot settings."},
)


class AutopilotServerJson(TypedDict):
    """Health and role of a server."""

    ID: str
    Name: str
    Address: str
    NodeStatus: str
    Version: str
    LastContact: str
    LastTerm: int
    LastIndex: int
    Healthy: bool
    ReadReplica: bool
    Status: Literal["leader", "voter", "non-voter"]
    Meta: dict[str, str]
    NodeType: str


class AutopilotStateJson(TypedDict):
    """Health and roles of the servers. `Servers` is by id; `Leader` and `Voters` are ids."""

    Healthy: bool
    FailureTolerance: int
    OptimisticFailureTolerance: int
    Servers: dict[str, AutopilotServerJson]
    Leader: str
    Voters: list[str]
    Upgrade: None


class Autopilot(Endpoints):
    """Endpoints of autopilot.

    Args:
        context: The parts of the server.
        disks: Disks of all servers.
    """

    def __init__(self, context: Context, disks: Disks) -> None:
        super().__init__(context)
        self._disks = disks

    @route(
        "GET /v1/operator/autopilot/configuration",
        needs=Need(Resource.OPERATOR, Level.READ),
        query=READ_PARAMS,
        answer=AutopilotJson,
    )
    async def settings(self, request: web.Request) -> Reply:
        """Reads the autopilot settings."""
        options = options_of(request)
        await self._context.reads.ready(options)
        entry = self._state.config.get(SETTINGS_ENTRY)
        body = settings_json(settings_of(self._state), entry)
        return Reply(dumps(body, pretty=options.pretty))

    @route(
        "PUT /v1/operator/autopilot/configuration",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        query=[Param("cas", "only if this is the current ModifyIndex", Unsigned)],
        body=AutopilotBody,
        answer=bool,
    )
    async def change_settings(self, request: web.Request) -> Reply:
        """Replaces the autopilot settings.

        `LastContactThreshold` and `MaxTrailingLogs` have an effect; the others are stored.
        """
        options_of(request)
        cas_text = query_of(request).get("cas")
        cas = None if cas_text is None else parse_uint(cas_text, "Error parsing cas value")
        settings = parse_settings(await json_body(request))
        kind, name = SETTINGS_ENTRY
        entry = ConfigEntry(kind=kind, name=name, body=msgspec.to_builtins(settings))
        outcome = await self._context.writes.run(request, ConfigSet(entry=entry, cas=cas))
        return Reply(TRUE if outcome.result else FALSE)

    @route(
        "GET /v1/operator/autopilot/health",
        needs=Need(Resource.OPERATOR, Level.READ),
        query=READ_PARAMS,
        answer=ClusterHealthJson,
        also={429: ClusterHealthJson},
    )
    async def health(self, request: web.Request) -> Reply:
        """Reports the health of the servers."""
        options = options_of(request)
        body = await self._health(options)
        stale = options.consistency is Consistency.STALE
        disks = await self._disks.known(stale=stale)
        for server in body["Servers"]:
            _add_disk(server, disks.get(server["ID"]))
        if not stale:
            with suppress(RaftregError):  # no leader
                _add_silence(body, await self._context.leader.send(SILENCE, None))
        return Reply(dumps(body, pretty=options.pretty), 200 if body["Healthy"] else 429)

    @route(
        "GET /v1/operator/autopilot/state",
        needs=Need(Resource.OPERATOR, Level.READ),
        query=READ_PARAMS,
        answer=AutopilotStateJson,
    )
    async def state(self, request: web.Request) -> Reply:
        """Reports the health and role of the servers, by id."""
        options = options_of(request)
        health = await self._health(options)
        return Reply(dumps(state_json(health), pretty=options.pretty))

    @property
    def _state(self) -> State:
        return self._context.machine.state

    async def _health(self, options: ReadOptions) -> ClusterHealthJson:
        status = await leaders_status(self._context, options)
        return health_json(status, settings_of(self._state))


# -- settings --------------------------------------------------------------------------------------


def settings_of(state: State) -> AutopilotSettings:
    """Return the settings in force: the defaults if none were written, or if they can't be read."""
    entry = state.config.get(SETTINGS_ENTRY)
    if entry is None:
        return DEFAULT_SETTINGS
    try:
        return msgspec.convert(entry.body, AutopilotSettings)
    except msgspec.ValidationError:  # written by another version
        return DEFAULT_SETTINGS


def parse_settings(body: object) -> AutopilotSettings:
    """Parse the body of a change.

    Raises:
        InvalidRequest: A setting has the wrong type or is out of range.
    """
    found: dict[str, Any] = {}
    for name, value in msgspec.to_builtins(convert(AutopilotBody, body)).items():
        field = _FIELDS[name]
        if field.type is not float:
            found[field.name] = value
        elif value != "":
            found[field.name] = _duration_s(name, value)
    return AutopilotSettings(**found)


def _duration_s(name: str, value: str | int) -> float:
    """Parse the duration of a setting. Raise InvalidRequest if it is malformed or negative."""
    try:
        seconds = parse_duration(value)
    except InvalidRequest as error:
        raise InvalidRequest(f"Error parsing autopilot config: {name}: {error.message}") from error
    if seconds < 0:
        raise InvalidRequest(f"Error parsing autopilot config: {name} must not be negative")
    return seconds


def settings_json(settings: AutopilotSettings, entry: ConfigEntry | None) -> dict[str, Any]:
    """Return the settings as JSON, with the indexes of their entry (0 without an entry)."""
    values = {name: getattr(settings, field.name) for name, field in _FIELDS.items()}
    return {
        **{
            name: format_duration(value) if isinstance(value, float) else value
            for name, value in values.items()
        },
        "CreateIndex": 0 if entry is None else entry.create_index,
        "ModifyIndex": 0 if entry is None else entry.modify_index,
    }


# -- health ----------------------------------------------------------------------------------------


def health_json(
    status: ReplicaStatus, settings: AutopilotSettings = DEFAULT_SETTINGS
) -> ClusterHealthJson:
    """Return the health of each server and of the cluster.

    `FailureTolerance` is the number of voters that may fail without loss of the majority.
    """
    servers = [_health_of(server, status, settings) for server in status.servers]
    voters = [entry for entry in servers if entry["Voter"]]
    healthy = sum(1 for entry in voters if entry["Healthy"])
    quorum = len(voters) // 2 + 1
    return {
        "Healthy": bool(servers) and all(entry["Healthy"] for entry in servers),
        "FailureTolerance": max(healthy - quorum, 0),
        "Servers": servers,
    }


def leaders_members(
    status: ReplicaStatus, disks: Disks, silence: SilenceReport
) -> tuple[Member, ...]:
    """Return all that the leader knows about the servers."""
    health, reports = health_json(status), disks.at_leader()
    for server in health["Servers"]:
        _add_disk(server, reports.get(server["ID"]))
    _add_silence(health, silence)
    return members_of(health)


def _health_of(
    server: Server, status: ReplicaStatus, settings: AutopilotSettings
) -> ServerHealthJson:
    """Return the health of a server. The server of this status is always healthy."""
    is_self = server.id == status.id
    peer = status.peers.get(server.id)
    contact_s = contact_age_s(server, status)
    last_index = status.last_log_index if is_self else (peer.match_index if peer else 0)
    trailing = status.last_log_index - last_index
    healthy = is_self or (
        peer is not None
        and peer.connected
        and contact_s is not None
        and contact_s <= settings.last_contact_threshold_s
        and trailing <= settings.max_trailing_logs
    )
    health: ServerHealthJson = {
        "ID": server.id,
        "Name": server.name,
        "Address": server.address,
        "SerfStatus": "alive" if is_self or (peer and peer.connected) else "failed",
        "Version": CONSUL_API_VERSION,
        "Leader": server.id == status.leader_id and status.role is Role.LEADER,
        "LastContact": last_contact(server, status),
        "LastTerm": status.term,
        "LastIndex": last_index,
        "Healthy": healthy,
        "Voter": server.voter,
    }
    if health["SerfStatus"] != "alive" and server.address in status.dial_failures:
        health["DialFailure"] = status.dial_failures[server.address]
    if server.id in status.copies_at:
        health["CopiesAt"] = status.copies_at[server.id]
    if server.id in status.replacements:
        health["ReplacementAt"] = status.replacements[server.id]
    if status.level_holds.get(server.id, levels.NEWEST) <= status.level < levels.NEWEST:
        health["FeatureLevelHeld"] = status.level
    _add_pace(health, status)
    return health


def _add_pace(server: ServerHealthJson, status: ReplicaStatus) -> None:
    """Add the speed of a server's disk and path to its health, as far as they are known."""
    peer = status.peers.get(server["ID"])
    if sync_s := (peer or status).sync_s:
        server["SyncMs"] = round(sync_s * 1000)
    if peer is not None and peer.round_trip_s:
        server["RoundTripMs"] = round(peer.round_trip_s * 1000)
    for other in status.servers:
        if other.id == status.detours.get(server["ID"]):
            server["ReachedThrough"] = other.name


def _add_disk(server: ServerHealthJson, disk: DiskReport | None) -> None:
    """Add disk, store, history and backups of a server to its health, as far as they are known."""
    if disk is None:
        return
    if disk.free_bytes is not None and disk.total_bytes is not None:
        server["DiskFreeBytes"] = disk.free_bytes
        server["DiskTotalBytes"] = disk.total_bytes
    if disk.fsync_ms is not None:
        server["FsyncP99Ms"] = disk.fsync_ms
    if disk.store is not None:
        server["StoreBytes"] = disk.store.size_bytes
        server["QuotaBytes"] = disk.store.quota_bytes
        server["QuotaByDisk"] = disk.store.by_disk
        server["QuotaByMemory"] = disk.store.by_memory
    if disk.history_problem:
        server["HistoryProblem"] = disk.history_problem
    if disk.undo_files:
        server["UndoFiles"] = disk.undo_files
    if disk.backup is not None:
        age_s = None if disk.backup.age_s is None else int(disk.backup.age_s)
        server["Backup"] = {"AgeSeconds": age_s, "Problem": disk.backup.problem}


def _add_silence(health: ClusterHealthJson, report: SilenceReport) -> None:
    """Add overloaded servers and a hold on expiries to the health, if there are any."""
    for server in health["Servers"]:
        if server["Name"] in report.overloaded:
            server["Overload"] = report.overloaded[server["Name"]]
    if report.hold is not None:
        health["ExpiryHold"] = {
            "Reason": report.hold.reason,
            "Hosts": report.hold.hosts,
            "SilentHosts": report.hold.silent,
            "LeftSeconds": math.ceil(report.hold.left_s),
        }


def state_json(health: ClusterHealthJson) -> AutopilotStateJson:
    """Convert the health to the form of /v1/operator/autopilot/state."""
    servers = {entry["ID"]: _server_json(entry) for entry in health["Servers"]}
    leader = next((id_ for id_, entry in servers.items() if entry["Status"] == "leader"), "")
    return {
        "Healthy": health["Healthy"],
        "FailureTolerance": health["FailureTolerance"],
        "OptimisticFailureTolerance": health["FailureTolerance"],
        "Servers": servers,
        "Leader": leader,
        "Voters": [entry["ID"] for entry in health["Servers"] if entry["Voter"]],
        "Upgrade": None,
    }


def _server_json(entry: ServerHealthJson) -> AutopilotServerJson:
    """Convert a server's health to the form of /v1/operator/autopilot/state."""
    role: Literal["leader", "voter", "non-voter"] = "voter" if entry["Voter"] else "non-voter"
    if entry["Leader"]:
        role = "leader"
    return {
        "ID": entry["ID"],
        "Name": entry["Name"],
        "Address": entry["Address"],
        "NodeStatus": entry["SerfStatus"],
        "Version": entry["Version"],
        "LastContact": entry["LastContact"],
        "LastTerm": entry["LastTerm"],
        "LastIndex": entry["LastIndex"],
        "Healthy": entry["Healthy"],
        "ReadReplica": False,
        "Status": role,
        "Meta": {},
        "NodeType": "voter",
    }
