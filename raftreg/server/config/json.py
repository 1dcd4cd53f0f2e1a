"""JSON objects of configuration entries and intentions. Pure."""

from typing import Any, Literal, NotRequired, TypedDict

from msgspec.structs import replace

from raftreg.core.config.entries import PROXY_DEFAULTS, SERVICE_DEFAULTS, SERVICE_SPLITTER
from raftreg.core.config.entries.access import Permission
from raftreg.core.config.entries.common import Pairs
from raftreg.core.config.entry_history import HIDDEN_SECRET, SECRETS, Version, body_of
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.intentions import Intention
from raftreg.durations import YEAR_10000_MS, timestamp
from raftreg.mesh.rollout.declared import held_text, holder
from raftreg.mesh.rollout.entries import declared_bodies
from raftreg.model import ConfigEntry

Json = dict[str, Any]
_SHARES_MAX = 10
#: Fields that Consul always includes in these kinds, even if empty.
_ALWAYS = ("TransparentProxy", "MeshGateway", "Expose")


Change = Literal["created", "changed", "deleted", "unchanged"]


class ShareJson(TypedDict):
    """The share of a split, in percent."""

    Weight: float
    Service: str
    ServiceSubset: str


class EntryVersionJson(TypedDict):
    """A version of an entry.

    `Author` and `Message` are from the writer, `Address` is the source of the request. They are not
    verified, and may be empty. Without `acl` read, author and address are `<hidden>`. `Time` is
    missing if unknown. `Fields` are the first fields that differ from the previous version.
    `RestoredFrom` is the revision that was restored; 0 if the entry did not exist then. In lists,
    `Splits` has the first shares of a service-splitter.
    """

    Revision: int
    CreateIndex: int
    Change: Change
    Fields: list[str]
    Author: str
    Address: str
    Message: str
    Time: NotRequired[str]
    RestoredFrom: NotRequired[int]
    Splits: NotRequired[list[ShareJson]]


class ActingTokensJson(TypedDict):
    """Number and first names of the tokens of this datacenter that may act as a service."""

    Count: int
    Names: list[str]


class IntentionJson(TypedDict):
    """An intention. `ID` and times are present if it was written by id.

    `SourcePeer` is the datacenter of the source. Without it, the intention covers all datacenters.
    """

    ID: NotRequired[str]
    Description: NotRequired[str]
    SourcePeer: NotRequired[str]
    SourceNS: str
    SourceName: str
    DestinationNS: str
    DestinationName: str
    SourceType: str
    Action: NotRequired[str]
    Permissions: NotRequired[list[Permission]]
    Meta: Pairs
    Precedence: int
    CreatedAt: NotRequired[str]
    UpdatedAt: NotRequired[str]
    CreateIndex: int
    ModifyIndex: int
    SourceTokens: NotRequired[ActingTokensJson]


def config_entry_json(entry: ConfigEntry) -> Json:
    """Return an entry for /v1/config. Private keys in it are replaced by "hidden"."""
    out: Json = {"Kind": entry.kind, "Name": entry.name}
    if entry.kind in (SERVICE_DEFAULTS, PROXY_DEFAULTS):
        out |= {field: {} for field in _ALWAYS}
    out |= entry.body
    # Readers of entries must not get the private keys of services.
    for field in SECRETS.get(entry.kind, ()):
        if out.get(field):
            out[field] = HIDDEN_SECRET
    return out | {"CreateIndex": entry.create_index, "ModifyIndex": entry.modify_index}


def declared_json(entries: ConfigTable, entry: ConfigEntry) -> Json | None:
    """Return a splitter or resolver without the fields of a rollout; None if it has no others."""
    stored = holder(entries, entry.name)
    if stored is None:
        return config_entry_json(entry)
    if (body := declared_bodies(stored.rollout)[entry.kind]) is None:
        return None
    held = {"Rollout": held_text(entries, entry.name)}
    return config_entry_json(replace(entry, body=dict(body))) | held


def version_json(version: Version) -> EntryVersionJson:
    """Return a version, without its content."""
    stamp = version.stamp
    change: Change = "created" if version.is_first else "changed"
    out = EntryVersionJson(
        Revision=version.revision,
        CreateIndex=version.create_index,
        Change="deleted" if version.deleted else change,
        Fields=list(version.changed),
        Author=stamp.author,
        Address=stamp.address,
        Message=stamp.message,
    )
    if 0 < stamp.written_ms < YEAR_10000_MS:
        out["Time"] = timestamp(stamp.written_ms)
    if version.restored is not None:
        out["RestoredFrom"] = version.restored
    return out


def listed_version_json(version: Version, entries: ConfigTable) -> EntryVersionJson:
    """Return a version for a list: that of a splitter with its shares.

    Args:
        version: The version.
        entries: The entries at the time when it was read.
    """
    out = version_json(version)
    if version.kind == SERVICE_SPLITTER and not version.deleted:
        body = body_of(version, entries.get((version.kind, version.name))) or {}
        out["Splits"] = [
            ShareJson(
                Weight=each.get("Weight", 0),
                Service=each.get("Service", ""),
                ServiceSubset=each.get("ServiceSubset", ""),
            )
            for each in (body.get("Splits") or ())[:_SHARES_MAX]
        ]
    return out


def intention_json(intention: Intention) -> IntentionJson:
    """Return an intention for /v1/connect/intentions."""
    out = IntentionJson(
        SourceNS="default",
        SourceName=intention.source,
        DestinationNS="default",
        DestinationName=intention.destination,
        SourceType="consul",
        Meta=intention.meta,
        Precedence=intention.precedence,
        CreateIndex=intention.create_index,
        ModifyIndex=intention.modify_index,
    )
    if intention.id:
        out["ID"] = intention.id
        out["CreatedAt"], out["UpdatedAt"] = intention.created, intention.updated
    if intention.peer:
        out["SourcePeer"] = intention.peer
    if intention.description:
        out["Description"] = intention.description
    if intention.action:
        out["Action"] = intention.action
    if intention.permissions:
        out["Permissions"] = list(intention.permissions)
    return out
