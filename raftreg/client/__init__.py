"""Async client for servers and agents of raftreg, and for others with Consul's HTTP API."""

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import RaftServer, kv_op
from raftreg.client.deltas import Delta
from raftreg.client.http import Response
from raftreg.client.lock import LOCK_FLAGS, Lock, LockOptions
from raftreg.client.options import Consistency, Read
from raftreg.client.records import (
    HealthEntry,
    NodeEntry,
    QueryResult,
    ServiceSummary,
    TxnOutcome,
)
from raftreg.client.requester import ANY_STATUS, REQUEST_ID_HEADER
from raftreg.client.retry import Backoff
from raftreg.client.semaphore import SEMAPHORE_FLAGS, Semaphore
from raftreg.client.stream import Stream
from raftreg.client.tls import TlsOptions
from raftreg.client.watch import Change, Live
from raftreg.errors import BadAnswer, LockLost, NoPath
from raftreg.model import Status

__all__ = [
    "ANY_STATUS",
    "LOCK_FLAGS",
    "REQUEST_ID_HEADER",
    "SEMAPHORE_FLAGS",
    "Backoff",
    "BadAnswer",
    "Change",
    "Consistency",
    "Delta",
    "HealthEntry",
    "Live",
    "Lock",
    "LockLost",
    "LockOptions",
    "NoPath",
    "NodeEntry",
    "QueryResult",
    "RaftServer",
    "Read",
    "RegistryClient",
    "Response",
    "Semaphore",
    "ServiceSummary",
    "Status",
    "Stream",
    "TlsOptions",
    "TxnOutcome",
    "kv_op",
]
