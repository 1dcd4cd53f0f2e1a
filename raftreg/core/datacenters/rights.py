"""The rights of a forwarded request: the caller's rules, within the grants of the receiver."""

import base64
import zlib
from collections.abc import Sequence
from typing import Final

import msgspec

from raftreg.caches import MIB, memo, weigh
from raftreg.core.access.rights import Level, Resource, Rights, Rule
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import InvalidRequest, TooLarge

#: Of the compressed rules. In base64 they fit a header field.
PACKED_BYTES_MAX: Final = 24_000
RULES_MAX: Final = 4_096
_UNPACKED_BYTES_MAX: Final = 256 * 1024

_OF_LOOKUPS: Final = (Resource.NODE, Resource.SERVICE)
_LOOKUP_RULES: Final = tuple(Rule(resource, "", True, Level.READ) for resource in _OF_LOOKUPS)
_LOOKUPS: Final = Rights(_LOOKUP_RULES, Level.DENY)
_Packed = tuple[Level, list[tuple[Resource, str, bool, Level]]]
_decode = MsgpackDecoder[_Packed](_Packed).decode


def packed(rights: Rights, *, only_lookups: bool) -> str:
    """Return the rights of a caller as the value of a header. Raises `TooLarge`."""
    return _packed(rights, only_lookups)


@memo("remote_rights", 8 * MIB)
def _packed(rights: Rights, only_lookups: bool) -> str:
    rules = (rights & _LOOKUPS if only_lookups else rights).rules()
    rows = [(rule.resource.value, rule.name, rule.is_prefix, rule.level) for rule in rules]
    plain = msgspec.msgpack.encode((Level.DENY if only_lookups else rights.default, sorted(rows)))
    data = zlib.compress(plain)
    if len(data) > PACKED_BYTES_MAX or len(plain) > _UNPACKED_BYTES_MAX or _are_many(rows):
        raise TooLarge(
            "the token has too many rules for another datacenter: limit some of its policies "
            "by their Datacenters"
        )
    return base64.b64encode(data).decode()


@memo("remote_rights", 8 * MIB)
def granted(policies: tuple[frozenset[Rule], ...]) -> Rights:
    """Return the most that a datacenter with these policies may do. It never includes `acl`."""
    rules = (rule for each in policies for rule in each if rule.resource is not Resource.ACL)
    return Rights((*_LOOKUP_RULES, *rules), Level.DENY)


@memo("remote_rights", 8 * MIB)
def granted_lookups(policies: tuple[frozenset[Rule], ...]) -> Rights:
    """Return the part of `granted` that decides about services and nodes."""
    rules = (rule for each in policies for rule in each if rule.resource in _OF_LOOKUPS)
    return Rights((*_LOOKUP_RULES, *rules), Level.DENY)


@memo("remote_rights", 8 * MIB, lambda given, found: weigh(*given, found))
def within(most: Rights, header: str) -> Rights:
    """Return what both a result of `granted` and one of `packed` allow. Raises `InvalidRequest`."""
    try:
        plain = zlib.decompressobj().decompress(base64.b64decode(header), _UNPACKED_BYTES_MAX)
        default, rows = _decode(plain)
    except (ValueError, zlib.error, msgspec.DecodeError) as error:
        raise InvalidRequest("the forwarded rules are malformed or too large") from error
    if _are_many(rows):
        raise InvalidRequest("too many rules were forwarded")
    return Rights((Rule(*row) for row in rows), default) & most


def _are_many(rows: Sequence[tuple[object, str, bool, Level]]) -> bool:
    """Check the number of rules. Each is looked up once for each length of a prefix."""
    lengths = {len(name) for _, name, is_prefix, _ in rows if is_prefix}
    return len(rows) * max(1, len(lengths) / 32) > RULES_MAX
