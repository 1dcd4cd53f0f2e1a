"""The steps by which the CAs of a cluster are replaced, as changes of a server's files.

| step | Raft                          | HTTPS                                           |
|------|-------------------------------|-------------------------------------------------|
| 1    | accepts the old and a new CA  |                                                 |
| 2    | uses the new CA               | uses a new CA, which the old one has signed     |
| 3    | accepts only the new CA       | tells clients to trust only the new CA          |

Servers that are one step apart work together, so all must have taken a step before the next.
"""

from collections.abc import Mapping
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from raftreg.config.authority import HTTPS_CA, HTTPS_CA_KEY, RAFT_CA, RAFT_CA_KEY, ROTATION
from raftreg.decoding import JsonDecoder
from raftreg.errors import ConfigurationError
from raftreg.tls.authority import Pair, issuer_sha256, signing_certificate
from raftreg.tls.fingerprints import replaces
from raftreg.tls.succession import cross_signed

STEPS: Final = 3
#: Former CAs by which clients still verify the servers. Java refuses chains of more than ten.
FORMER_MAX: Final = 8


class Former(msgspec.Struct, frozen=True):
    """A former CA of HTTPS, and its cross-certificate for the next one."""

    ca: bytes
    link: bytes


class Rotation(msgspec.Struct, frozen=True):
    """Content of the file `ROTATION`.

    Attributes:
        step: Number of the steps of all rotations so far.
        raft_key: Key of the new CA of Raft, until it is used.
        former: The oldest first.
    """

    step: Annotated[int, msgspec.Meta(ge=0)] = 0
    raft_key: bytes = b""
    former: tuple[Former, ...] = ()

    def __repr__(self) -> str:
        return f"Rotation({self.step})"

    @property
    def is_finished(self) -> bool:
        """False between the first and the last step."""
        return self.step % STEPS == 0

    @property
    def chain(self) -> bytes:
        """The certificates that a server sends after its own."""
        return b"".join(each.link for each in reversed(self.former))

    @property
    def history(self) -> bytes:
        """The former CAs and their cross-certificates, the oldest first."""
        return b"".join(each.ca + each.link for each in self.former)


_decoder = JsonDecoder[Rotation](Rotation)


def rotation_of(files: Mapping[str, bytes]) -> Rotation:
    """Return how far the CAs in these files were rotated. Raises `ConfigurationError`."""
    try:
        return _decoder.decode(files.get(ROTATION, b"{}"))
    except msgspec.DecodeError:
        raise ConfigurationError(f"{ROTATION} is damaged") from None


def pairs(files: Mapping[str, bytes]) -> tuple[Pair, Pair]:
    """Return the CAs of HTTPS and of Raft. A missing file counts as empty."""
    return (
        Pair(files.get(HTTPS_CA, b""), files.get(HTTPS_CA_KEY, b"")),
        Pair(files.get(RAFT_CA, b""), files.get(RAFT_CA_KEY, b"")),
    )


def advanced(files: Mapping[str, bytes], fresh: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the files after the next step, which takes its new CA from the files `fresh`.

    Raises:
        ConfigurationError: A CA can't be used.
    """
    rotation, (https, raft), (new_https, new_raft) = rotation_of(files), pairs(files), pairs(fresh)
    if rotation.is_finished:
        changed = {RAFT_CA: signing_certificate(raft) + new_raft.certificate}
        rotation = replace(rotation, raft_key=new_raft.key)
    elif rotation.raft_key:
        changed = {
            RAFT_CA_KEY: rotation.raft_key,
            HTTPS_CA: https.certificate + b"\n" + new_https.certificate,
            HTTPS_CA_KEY: new_https.key,
        }
        former = Former(signing_certificate(https), cross_signed(https, new_https))
        rotation = replace(rotation, raft_key=b"", former=(*rotation.former, former)[-FORMER_MAX:])
    else:
        notes = b"".join(replaces(issuer_sha256(each.ca, each.link)) for each in rotation.former)
        changed = {
            RAFT_CA: signing_certificate(raft),
            HTTPS_CA: notes + signing_certificate(https),
        }
    rotation = replace(rotation, step=rotation.step + 1)
    return {**files, **changed, ROTATION: msgspec.json.encode(rotation)}
