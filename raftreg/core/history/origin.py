"""Actor and wall time of a command. Both travel in the log, unseen by `apply`."""

from typing import Final

import msgspec

from raftreg.decoding import MsgpackDecoder


class Actor(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """The token or the cause behind a change. Unknown parts are "".

    Attributes:
        token: Description of the token, which outlasts the token here.
        address: Peer of the connection.
        reported: Statements of the caller that no server has verified.
        cause: Reason for a change without a request, such as "lease expired".
        node: Host whose agent has reported this actor.
        holder: Person, host, local user or subject of a login who has the token: no description
            sets it. None if a server of 0.5 has proposed the command.
    """

    accessor: str = ""
    token: str = ""
    address: str = ""
    reported: Actor | None = None
    cause: str = ""
    author: str = ""
    node: str = ""
    holder: str | None = None

    @property
    def name(self) -> str:
        """The token and its holder, for people; "" without a token."""
        token = f'token "{self.token}"' if self.token else f"token {self.accessor}"
        return self.accessor and (f"{self.holder} with {token}" if self.holder else token)


#: Actors that an agent has reported, each with the keys of its rows: "service ID", "check ID", or
#: "" for all other rows.
RowActors = tuple[tuple[Actor, tuple[str, ...]], ...]


class Origin(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """Time and actor of a command. The time is the wall time of the proposing server."""

    time_ms: int
    actor: Actor
    rows: RowActors = ()


class _Signed(msgspec.Struct, gc=False):
    by: Origin | None = None


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = MsgpackDecoder[_Signed](_Signed).decode


def signed(command: bytes, origin: Origin) -> bytes:
    """Add an origin to an encoded command, as a field that the decoders of commands ignore.

    A command is a msgpack map with fewer than 15 fields, whose number is in the first byte.
    """
    return b"%c%b\xa2by%b" % (command[0] + 1, command[1:], _encode(origin))


def origin_of(command: bytes) -> Origin | None:
    """Return the origin of an encoded command; None for a command of version 0.3 or before."""
    try:
        return _decode(command).by
    except msgspec.DecodeError:
        return None
