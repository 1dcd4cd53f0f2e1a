"""Encoding of log entries: the first byte is the kind, the rest is msgpack.

The kinds are PySyncObj's numbers (`_COMMAND_TYPE`). Its kind VERSION is not allowed, because
PySyncObj would unpickle the entry.
"""

import msgspec

from raftreg.decoding import MsgpackDecoder
from raftreg.raft.cluster.membership import (
    Configuration,
    decode_configuration,
    encode_configuration,
)

BATCH = 0
NO_OP = 1
CONFIGURATION = 2
KINDS = frozenset({BATCH, NO_OP, CONFIGURATION})

#: Largest command of a proposal. A batch with one such proposal is far below the frame limit.
COMMAND_BYTES_MAX = 1_572_864
#: Larger commands wait, or are refused, while the log is too long.
SMALL_COMMAND_BYTES_MAX = 4_096
#: No proposal is added to a batch that has this many bytes. The last one may exceed the limit.
BATCH_BYTES_MAX = 1_048_576
BATCH_PROPOSALS_MAX = 1_024


class Proposal(msgspec.Struct, frozen=True, array_like=True):
    """Proposal in a batch. See `RequestId` for the first three fields."""

    proposer: str
    sequence: int
    low: int
    command: bytes


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """Proposals that share a log entry.

    Attributes:
        time_ms: Cluster time at which the leader appended the batch, in milliseconds.
        proposals: In the order in which they are applied.
    """

    time_ms: int
    proposals: list[Proposal]


_encoder = msgspec.msgpack.Encoder()
_decoder = MsgpackDecoder[Batch](Batch)
_stamp_decoder = MsgpackDecoder[tuple[int, msgspec.Raw]](tuple[int, msgspec.Raw])


def encode_batch(batch: Batch) -> bytes:
    """Encode a log entry that holds a batch."""
    return b"\x00" + _encoder.encode(batch)


def decode_batch(entry: bytes) -> Batch:
    """Decode a log entry that holds a batch, including the kind byte.

    Raises:
        msgspec.DecodeError: The entry holds no valid batch.
    """
    return _decoder.decode(memoryview(entry)[1:])


def stamped(entry: bytes, time_ms: int) -> bytes:
    """Return a forwarded batch with the leader's time. Other bytes are returned unchanged."""
    try:
        _, proposals = _stamp_decoder.decode(memoryview(entry)[1:])
    except msgspec.DecodeError:
        return entry
    return entry[:1] + _encoder.encode((time_ms, proposals))


def encode_configuration_entry(configuration: Configuration) -> bytes:
    """Encode a log entry that holds a configuration."""
    return b"\x02" + encode_configuration(configuration)


def decode_configuration_entry(entry: bytes) -> Configuration:
    """Decode a log entry that holds a configuration, including the kind byte.

    Raises:
        msgspec.DecodeError: The entry holds no valid configuration.
    """
    return decode_configuration(entry[1:])
