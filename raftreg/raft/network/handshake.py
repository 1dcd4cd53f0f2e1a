"""Handshake between two servers and the frames that follow it, without I/O.

Each side starts with a greeting::

    "RREG" | version u8 | mode u8 | nonce 32 | id (UTF-8, 1 to 128 bytes)

With a shared key, each side then proves that it has the key. The dialler goes first, so a listener
never sends anything that is computed from the key to an unknown peer::

    transcript = u32 length, dialler's greeting, u32 length, listener's greeting
    keys       = HKDF-SHA256(key, salt = SHA-256(transcript), info = "raftreg peer v1", 4 x 32)
    proof      = HMAC-SHA256(the side's own proof key, transcript)

The four keys are a proof key and a frame key for each direction. They depend on both nonces, both
ids, the mode and the version, so a proof can be neither replayed nor reflected. After the handshake
each frame carries HMAC-SHA256(frame key, u64 sequence | payload), cut to 16 bytes. Frames therefore
cannot be injected, repeated, dropped in the middle or reordered. They are not encrypted: only
mutual TLS encrypts.

While the key is changed, a listener has two keys, and answers with the one that the dialler proved.

Sources: RFC 5869 (HKDF), RFC 2104 (HMAC), ISO/IEC 9798-4 (mutual challenge and response).
"""

import enum
import hashlib
import hmac
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from raftreg.errors import ConfigurationError, RaftregError
from raftreg.raft.network.wire import LENGTH

PROTOCOL_VERSION: Final = 1
NONCE_BYTES: Final = 32
MAC_BYTES: Final = 16
ID_BYTES_MAX: Final = 128
OTHER_KEY: Final = (
    "the peer has another shared key than this server: compare encrypt_key_file. If the key is "
    "being changed, one of the two has dropped the old key before the other had the new one: give "
    "that other server the new key, as its key file with .next added to the name, and reload it"
)

_MAGIC: Final = b"RREG"
_GREETING: Final = struct.Struct(f">4sBB{NONCE_BYTES}s")
_FRAME_HEAD: Final = struct.Struct(">IB")
_SEQUENCE: Final = struct.Struct(">Q")
_SUBKEY_BYTES: Final = 32
_PROOF_BYTES: Final = 32
_KDF_INFO: Final = b"raftreg peer v1"


class AuthenticationFailed(RaftregError):
    """The peer did not prove that it belongs to the cluster, or a frame was tampered with."""

    code = "authentication_failed"
    http_status = 403


class HandshakeTimeout(RaftregError):
    """The peer accepted the connection but did not finish the handshake in time."""

    code = "handshake_timeout"


class Mode(enum.Enum):
    """Authentication mode; the value is its byte in the greeting."""

    PLAIN = 0
    SHARED_KEY = 1
    MUTUAL_TLS = 2


class Side(enum.Enum):
    """End of a connection: the server that opened it, or the server that accepted it."""

    DIALLER = "dialler"
    LISTENER = "listener"


class Channel(Protocol):
    """Encodes and decodes frames after the handshake."""

    def seal(self, kind: int, body: bytes) -> bytes:
        """Return a whole frame. Frames must be sent in the order of the calls."""
        ...

    def open(self, frame: bytes) -> memoryview:
        """Return ``kind | body`` of a frame, given without its length.

        Raises:
            AuthenticationFailed: The frame is not the next one that the peer sealed.
        """
        ...


class PlainChannel:
    """Frames without a MAC: for trusted networks, and inside TLS."""

    def seal(self, kind: int, body: bytes) -> bytes:
        """See `Channel.seal`."""
        return _FRAME_HEAD.pack(len(body) + 1, kind) + body

    def open(self, frame: bytes) -> memoryview:
        """See `Channel.open`."""
        return memoryview(frame)


class KeyedChannel:
    """Frames with a truncated HMAC over a sequence number and the payload."""

    __slots__ = ("_open_key", "_opened", "_seal_key", "_sealed")

    def __init__(self, *, seal_key: bytes, open_key: bytes) -> None:
        # A copy of a keyed HMAC takes half the time of a new one.
        self._seal_key = hmac.new(seal_key, digestmod="sha256")
        self._open_key = hmac.new(open_key, digestmod="sha256")
        self._sealed = 0
        self._opened = 0

    def seal(self, kind: int, body: bytes) -> bytes:
        """See `Channel.seal`."""
        payload = bytes((kind,)) + body
        mac = _frame_mac(self._seal_key, self._sealed, payload)
        self._sealed += 1
        return LENGTH.pack(len(payload) + MAC_BYTES) + payload + mac

    def open(self, frame: bytes) -> memoryview:
        """See `Channel.open`.

        Raises:
            AuthenticationFailed: The frame is too short, tampered with, repeated or out of order.
        """
        if len(frame) <= MAC_BYTES:
            raise AuthenticationFailed(f"frame of {len(frame)} bytes has no room for its MAC")
        payload, mac = frame[:-MAC_BYTES], frame[-MAC_BYTES:]
        if not hmac.compare_digest(mac, _frame_mac(self._open_key, self._opened, payload)):
            raise AuthenticationFailed(f"MAC of frame {self._opened} is wrong")
        self._opened += 1
        return memoryview(payload)


def _frame_mac(key: hmac.HMAC, sequence: int, payload: bytes) -> bytes:
    mac = key.copy()
    mac.update(_SEQUENCE.pack(sequence) + payload)
    return mac.digest()[:MAC_BYTES]


class _Step(enum.Enum):
    """Payload that a side of the handshake expects next."""

    GREETING = "greeting"
    PROOF = "proof"
    DONE = "done"
    FAILED = "failed"


class _Derived(NamedTuple):
    """Values that one shared key gives for one connection."""

    own_proof: bytes
    expected_proof: bytes
    channel: KeyedChannel


class Handshake:
    """Side of the handshake on a connection.

    The owner sends the payloads in `outgoing` (also after an error, so that the peer can log the
    reason), passes each received payload to `receive`, and uses `channel` once it is set.

    Args:
        side: End of the connection.
        mode: Mode that both sides must use.
        self_id: Id of this server, 1 to 128 bytes of UTF-8.
        key: Shared key; None in the other modes.
        other_keys: Further shared keys that a listener accepts.
        nonce: `NONCE_BYTES` fresh random bytes.

    Attributes:
        outgoing: Payloads to send, oldest first; the owner empties the list.
        peer_id: Id of the peer, proved once `channel` is set.
        channel: None until the handshake has succeeded.
    """

    def __init__(
        self,
        *,
        side: Side,
        mode: Mode,
        self_id: str,
        key: bytes | None,
        nonce: bytes,
        other_keys: Sequence[bytes] = (),
    ) -> None:
        if len(nonce) != NONCE_BYTES:
            raise ValueError(f"nonce has {len(nonce)} bytes, not {NONCE_BYTES}")
        name = self_id.encode()
        if not 1 <= len(name) <= ID_BYTES_MAX:
            raise ConfigurationError(f"server id has {len(name)} bytes, not 1 to {ID_BYTES_MAX}")
        self._side = side
        self._mode = mode
        self._keys = [] if key is None else [key, *other_keys]
        self._nonce = nonce
        self._greeting = _GREETING.pack(_MAGIC, PROTOCOL_VERSION, mode.value, nonce) + name
        self._step = _Step.GREETING
        self._derived: list[_Derived] = []
        self.outgoing: list[bytes] = [self._greeting] if side is Side.DIALLER else []
        self.peer_id = ""
        self.channel: Channel | None = None

    def receive(self, payload: bytes) -> None:
        """Process the next payload of the peer.

        Raises:
            AuthenticationFailed: The peer has another protocol, version or mode, or its proof is
                wrong. The handshake can't continue.
        """
        step, self._step = self._step, _Step.FAILED
        if step is _Step.GREETING:
            self._step = self._receive_greeting(payload)
        elif step is _Step.PROOF:
            self._step = self._receive_proof(payload)
        else:
            raise AuthenticationFailed("payload after the end of the handshake")

    def _receive_greeting(self, theirs: bytes) -> _Step:
        """Check the peer's greeting, and send this side's answer. Return the next step.

        Without a shared key the handshake is then complete. Errors are those of `receive`.
        """
        if theirs[: len(_MAGIC)] != _MAGIC:
            raise AuthenticationFailed("not a raftreg server: it does not speak this protocol")
        if self._side is Side.LISTENER:
            self.outgoing.append(self._greeting)
        self.peer_id = self._checked_peer_id(theirs)
        if not self._keys:
            self.channel = PlainChannel()
            return _Step.DONE
        self._derived = [self._derive(theirs, key) for key in self._keys]
        if self._side is Side.DIALLER:
            self.outgoing.append(self._derived[0].own_proof)
        return _Step.PROOF

    def _checked_peer_id(self, greeting: bytes) -> str:
        """Return the id in a greeting.

        Raises:
            AuthenticationFailed: The greeting is malformed, or version or mode differ.
        """
        version = greeting[len(_MAGIC)] if len(greeting) > len(_MAGIC) else None
        if version != PROTOCOL_VERSION:
            raise AuthenticationFailed(
                f"peer speaks protocol version {version}, this server {PROTOCOL_VERSION}"
            )
        if not _GREETING.size < len(greeting) <= _GREETING.size + ID_BYTES_MAX:
            raise AuthenticationFailed(f"greeting has a wrong size of {len(greeting)} bytes")
        _, _, mode, nonce = _GREETING.unpack_from(greeting)
        if mode != self._mode.value:
            own = _mode_name(self._mode.value)
            raise AuthenticationFailed(
                f"peer uses security mode {_mode_name(mode)}, this server {own}"
            )
        if nonce == self._nonce:
            raise AuthenticationFailed("peer sent this server's own nonce back")
        try:
            return greeting[_GREETING.size :].decode()
        except UnicodeDecodeError:
            raise AuthenticationFailed("id in the greeting is not UTF-8") from None

    def _derive(self, theirs: bytes, key: bytes) -> _Derived:
        """Derive the proofs and frame keys of both sides; see the module."""
        dialled = self._side is Side.DIALLER
        first, second = (self._greeting, theirs) if dialled else (theirs, self._greeting)
        transcript = LENGTH.pack(len(first)) + first + LENGTH.pack(len(second)) + second
        salt = hashlib.sha256(transcript).digest()
        derived = HKDF(SHA256(), 4 * _SUBKEY_BYTES, salt, _KDF_INFO).derive(key)
        keys = [derived[at : at + _SUBKEY_BYTES] for at in range(0, len(derived), _SUBKEY_BYTES)]
        dialler, listener = keys[:2], keys[2:]
        own, other = (dialler, listener) if dialled else (listener, dialler)
        return _Derived(
            own_proof=hmac.digest(own[0], transcript, "sha256"),
            expected_proof=hmac.digest(other[0], transcript, "sha256"),
            channel=KeyedChannel(seal_key=own[1], open_key=other[1]),
        )

    def _receive_proof(self, proof: bytes) -> _Step:
        """Check the peer's proof and complete the handshake. Errors are those of `receive`."""
        proved = [each for each in self._derived if hmac.compare_digest(proof, each.expected_proof)]
        if self._side is Side.LISTENER:
            # Zeros in place of a proof: the dialler can tell this from a lost connection.
            self.outgoing.append(proved[0].own_proof if proved else bytes(_PROOF_BYTES))
        if not proved:
            raise AuthenticationFailed(OTHER_KEY)
        self.channel = proved[0].channel
        return _Step.DONE


def _mode_name(value: int) -> str:
    """Return the name of a mode; an unknown one as its number."""
    try:
        return Mode(value).name.lower()
    except ValueError:
        return str(value)
