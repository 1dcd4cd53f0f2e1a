"""Table of requests that are sent to both sides, in independent chapters."""

from collections.abc import Mapping, Sequence

from tests.compat.requests import Request
from tests.compat.table import agent, catalog, cluster, kv, mesh, sessions

CHAPTERS: Mapping[str, Sequence[Request]] = {
    "keys": kv.KV,
    "transactions": catalog.TRANSACTIONS,
    "sessions": sessions.SESSIONS,
    "services of an agent": agent.SERVICES,
    "registrations": agent.REGISTRATIONS,
    "checks": agent.CHECKS,
    "ids of checks": agent.CHECK_IDS,
    "maintenance": agent.MAINTENANCE,
    "catalog and health": catalog.CATALOG,
    "weights": catalog.WEIGHTS,
    "cluster": cluster.CLUSTER,
    "events": cluster.EVENTS,
    "access control": cluster.ACCESS,
    "all paths": cluster.COMMON,
    "configuration entries": mesh.ENTRIES,
    "intentions and certificates": mesh.INTENTIONS,
    "sidecars": mesh.SIDECARS,
    "prepared queries": mesh.QUERIES,
}
