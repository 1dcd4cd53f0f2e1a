"""Rows of access control that servers stream to agents."""

from typing import Final, Literal

import msgspec

from raftreg.core.access.builtin import FIXED_POLICIES
from raftreg.core.access.records import AclPolicy, AclRole, AclSettings, AclToken, row_topic
from raftreg.core.access.table import AclTable
from raftreg.core.changes import Topic
from raftreg.decoding import MsgpackDecoder

RowKind = Literal["settings", "token", "policy", "role"]
Row = AclSettings | AclToken | AclPolicy | AclRole


class AclDelta(msgspec.Struct, frozen=True):
    """The present state of a row.

    Attributes:
        kind: The table.
        id: Accessor of a token, id of a policy or role; "" for the settings.
        row: The row; None if it was deleted.
    """

    kind: RowKind
    id: str = ""
    row: Row | None = None

    @property
    def topic(self) -> Topic:
        """The topic that a change of the row publishes."""
        return row_topic(self.kind, self.id)


class _Wire(msgspec.Struct, frozen=True, array_like=True):
    """A delta as it is encoded. The row is decoded later, when `kind` is known."""

    kind: str
    id: str
    row: msgspec.Raw


_encode: Final = msgspec.msgpack.Encoder().encode
_wire_decoder = MsgpackDecoder[list[_Wire]](list[_Wire])
_row_decoders: Final[dict[str, tuple[RowKind, MsgpackDecoder[Row | None]]]] = {
    "settings": ("settings", MsgpackDecoder(AclSettings | None)),
    "token": ("token", MsgpackDecoder(AclToken | None)),
    "policy": ("policy", MsgpackDecoder(AclPolicy | None)),
    "role": ("role", MsgpackDecoder(AclRole | None)),
}


def encode_delta(delta: AclDelta) -> msgspec.Raw:
    """Encode a row as msgpack. `decode_deltas` reads a list of them."""
    return msgspec.Raw(_encode((delta.kind, delta.id, delta.row)))


def decode_deltas(data: bytes) -> list[AclDelta]:
    """Decode a list of rows. Rows of tables that only a later version knows are left out.

    Raises:
        msgspec.DecodeError: The bytes are invalid.
    """
    deltas = []
    for wire in _wire_decoder.decode(data):
        if wire.kind in _row_decoders:
            kind, decoder = _row_decoders[wire.kind]
            deltas.append(AclDelta(kind, wire.id, decoder.decode(wire.row)))
    return deltas


def all_rows(table: AclTable) -> list[AclDelta]:
    """Return all rows but dormant tokens and the fixed policies, which each table has."""
    return [
        AclDelta("settings", "", table.settings),
        *(AclDelta("policy", r.id, r) for r in table.policies.values() if not _is_fixed(r.id)),
        *(AclDelta("role", row.id, row) for row in table.roles.values()),
        *(AclDelta("token", row.accessor, row) for row in table.tokens.values() if not row.dormant),
    ]


def present_row(table: AclTable, name: str) -> AclDelta | None:
    """Return the present state of the row that a topic `("acl-row", name)` names.

    Args:
        table: The tables.
        name: Table and id with a slash between them, such as "token/ACCESSOR".

    Returns:
        None if there is no such table.
    """
    kind, _, row_id = name.partition("/")
    match kind:
        case "settings":
            return AclDelta("settings", "", table.settings)
        case "token":
            token = table.tokens.get(row_id)
            return AclDelta("token", row_id, None if token and token.dormant else token)
        case "policy":
            return AclDelta("policy", row_id, table.policies.get(row_id))
        case "role":
            return AclDelta("role", row_id, table.roles.get(row_id))
        case _:
            return None


def apply_delta(table: AclTable, delta: AclDelta, index: int = 0) -> None:
    """Write or delete a row. The deletion of an unknown row changes nothing.

    Args:
        table: The tables to change.
        delta: The change.
        index: Its registry index, for `AclTable.removed_index`.
    """
    match delta.row:
        case AclSettings() as row:
            table.put_settings(row)
        case AclToken() as row:
            table.put_token(row)
        case AclPolicy() as row:
            table.put_policy(row)
        case AclRole() as row:
            table.put_role(row)
        case None:
            _delete(table, delta, index)


def _delete(table: AclTable, delta: AclDelta, index: int) -> None:
    if delta.kind == "token" and delta.id in table.tokens:
        table.remove_token(delta.id)
    elif delta.kind == "policy" and delta.id in table.policies and not _is_fixed(delta.id):
        table.remove_policy(delta.id, index)
    elif delta.kind == "role" and delta.id in table.roles:
        table.remove_role(delta.id, index)


def _is_fixed(policy_id: str) -> bool:
    return policy_id in FIXED_POLICIES
