"""JSON objects of transactions (/v1/txn)."""

from typing import Annotated, Any, Literal, Required, TypedDict

from msgspec import Meta as Limit

from raftreg.core.txn import OPERATIONS_MAX
from raftreg.http.operation import Unsigned
from raftreg.schema.bodies import also_accepts, fields_of
from raftreg.schema.catalog.json import CheckJson, NodeJson, NodeServiceJson
from raftreg.schema.fields import Base64, Duration, Name
from raftreg.server.catalog.json import CatalogCheckBody, CatalogServiceBody
from raftreg.server.kv.json import KVJson


@also_accepts("LockIndex")
class KVOperationBody(TypedDict, total=False):
    """Operation on a key. `TTL` and the verb `renew` are not in Consul."""

    Verb: Required[
        Literal[
            "set",
            "cas",
            "lock",
            "unlock",
            "get",
            "get-or-empty",
            "get-tree",
            "check-index",
            "check-session",
            "check-not-exists",
            "delete",
            "delete-tree",
            "delete-cas",
            "renew",
        ]
    ]
    Key: Required[Annotated[str, Limit(min_length=1, max_length=1024)]]
    Value: Base64
    Flags: Unsigned
    Index: Unsigned
    Session: str
    TTL: Duration


CatalogVerbName = Literal["set", "cas", "get", "delete", "delete-cas"]


@also_accepts("Locality")
class NodeBody(NodeJson):
    """A node in an operation."""


class NodeOperationBody(TypedDict):
    """Operation on a node."""

    Verb: CatalogVerbName
    Node: Annotated[dict[str, Any], fields_of(NodeBody)]


class ServiceOperationBody(TypedDict):
    """Operation on an instance."""

    Verb: CatalogVerbName
    Node: Name
    Service: Annotated[dict[str, Any], fields_of(CatalogServiceBody)]


@also_accepts("Node")
class CheckOperationBody(TypedDict):
    """Operation on a check."""

    Verb: CatalogVerbName
    Check: Annotated[dict[str, Any], fields_of(CatalogCheckBody)]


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
