"""A hash over the rows of a host, equal on agent and server if their content is equal."""

import hashlib
from collections.abc import Iterable

import msgspec

from raftreg.model import SERF_HEALTH, Check, Node, ServiceInstance

_encoder = msgspec.msgpack.Encoder(order="sorted")
_fallback = msgspec.msgpack.Encoder()


def node_digest(node: Node, services: Iterable[ServiceInstance], checks: Iterable[Check]) -> str:
    """Return a hash of a node's rows: SHA-256 in hex over msgpack with sorted keys.

    It leaves out what an agent does not decide: indexes, `serfHealth`, and fields that are copied
    from other rows (node names, and the service name and tags of checks).

    Args:
        node: The node row.
        services: Its instances, in any order.
        checks: Its checks and those of its instances, in any order.
    """
    digest = hashlib.sha256(_canonical(_node_fields(node)))
    for service in sorted(services, key=lambda row: row.id):
        digest.update(_canonical(_service_fields(service)))
    digest.update(b"\xc1")  # a byte that msgpack never uses: services end, checks begin
    for check in sorted(checks, key=lambda row: row.check_id):
        if check.check_id != SERF_HEALTH:
            digest.update(_canonical(_check_fields(check)))
    return digest.hexdigest()


def _canonical(fields: object) -> bytes:
    """Encode fields as msgpack, with sorted keys if possible."""
    try:
        return _encoder.encode(fields)
    except TypeError:
        # MessagePack allows keys of mixed types, which can't be sorted. In table order the digests
        # may differ for equal content; the agent then syncs once more than needed.
        return _fallback.encode(fields)


def _node_fields(row: Node) -> object:
    return (row.name, row.id, row.address, row.datacenter, row.tagged_addresses, row.meta)


def _service_fields(row: ServiceInstance) -> object:
    """Return the fields of an instance that its agent decides."""
    return (
        row.id,
        row.name,
        row.tags,
        row.address,
        row.port,
        row.meta,
        row.tagged_addresses,
        (row.weights.passing, row.weights.warning),
        row.enable_tag_override,
        row.kind,
        row.proxy,
        row.connect,
    )


def _check_fields(row: Check) -> object:
    """Return the fields of a check that its agent decides."""
    return (
        row.check_id,
        row.name,
        row.status.value,
        row.notes,
        row.output,
        row.service_id,
        row.type,
        row.definition,
    )
