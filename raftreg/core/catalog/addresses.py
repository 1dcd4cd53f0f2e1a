"""Comparison of the addresses in the catalog, for the index of reverse DNS queries."""

import zlib
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

#: Addresses share the entries of the index: an entry for each would take several times the memory.
_BUCKETS: Final = 4096


def canonical(address: str) -> str:
    """Return the same text for all forms of an address or a host name."""
    if ":" not in address:
        return address.lower().rstrip(".")
    with suppress(ValueError):
        return str(ip_address(address))
    return address


def bucket(address: str) -> int:
    """Return the key of an address, in any form, in the index."""
    return zlib.crc32(canonical(address).encode()) % _BUCKETS
