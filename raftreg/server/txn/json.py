"""JSON objects of transactions (/v1/txn)."""

from typing import Annotated, Any, NotRequired, Required, TypedDict

from msgspec import Meta as Limit

from raftreg.core.commands import CatalogVerb, KVVerb
from raftreg.core.txn import OPERATIONS_MAX
from raftreg.schema.bodies import also_accepts
from raftreg.schema.catalog.json import CheckJson, NodeJson, NodeServiceJson
from raftreg.schema.catalog.service_definition import InstanceBody
from raftreg.schema.fields import (
    DURATION_SCHEMA,
    Base64,
    Host,
    MetaMap,
    Name,
    Uint64,
    Unlisted,
    documented,
)
from raftreg.server.catalog.json import CheckRowBody, NodeRowBody
from raftreg.server.kv.json import KVJson

# An unknown verb is not malformed input: its operation fails, as in Consul.
KVVerbName = Annotated[str, documented(enum=sorted(verb.value for verb in KVVerb))]
CatalogVerbName = Annotated[str, documented(enum=sorted(verb.value for verb in CatalogVerb))]


@also_accepts("LockIndex")
class KVOperationBody(TypedDict, total=False):
    """Operation on a key. `TTL` and the verb `renew` are not in Consul.

    All verbs need a `Key`. For `get-tree` and `delete-tree` it may be empty, which means all keys.
    """

    Verb: Required[KVVerbName]
    Key: Annotated[str, documented(minLength=1, maxLength=1024)]
    Value: Base64
    Flags: Uint64
    Index: Uint64
    Session: str
    # No `Duration`: an empty text would count as not set, and the key would last for ever.
    TTL: Annotated[Any, documented(**DURATION_SCHEMA)]


class TxnNodeBody(NodeRowBody, total=False):
    """A node in an operation. `ModifyIndex` is the condition of `cas` and `delete-cas`."""

    Node: Name
    Address: Host
    Meta: MetaMap
    ModifyIndex: Uint64


@also_accepts("ContentHash Datacenter")
class TxnServiceBody(InstanceBody, total=False):
    """An instance in an operation. `ModifyIndex` is the condition of `cas` and `delete-cas`."""

    Service: Name
    ModifyIndex: Uint64


@also_accepts("ExposedPort")
class TxnCheckBody(CheckRowBody, total=False):
    """A check in an operation. `ModifyIndex` is the condition of `cas` and `delete-cas`."""

    Name: Name
    ModifyIndex: Uint64


class NodeOperationBody(TypedDict):
    """Operation on a node."""

    Verb: CatalogVerbName
    Node: TxnNodeBody


class ServiceOperationBody(TypedDict):
    """Operation on an instance."""

    Verb: CatalogVerbName
    Node: Name
    Service: TxnServiceBody


class CheckOperationBody(TypedDict):
    """Operation on a check."""

    Verb: CatalogVerbName
    Check: TxnCheckBody
    Node: NotRequired[Unlisted[str]]


class TxnOperationBody(TypedDict, total=False):
    """An operation. It has exactly one of these fields."""

    KV: KVOperationBody
    Node: NodeOperationBody
    Service: ServiceOperationBody
    Check: CheckOperationBody


#: The limit is that of a cluster whose servers all run this version.
TxnBody = Annotated[list[TxnOperationBody], Limit(max_length=OPERATIONS_MAX)]


class TxnErrorJson(TypedDict):
    """Error of an operation."""

    OpIndex: int
    What: str


class TxnItemJson(TypedDict, total=False):
    """Result of an operation."""

    KV: KVJson
    Node: NodeJson
    Service: NodeServiceJson
    Check: CheckJson | None


class TxnJson(TypedDict):
    """Result of a transaction."""

    Results: list[TxnItemJson] | None
    Errors: list[TxnErrorJson] | None
