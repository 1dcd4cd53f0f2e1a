"""The file by which a server remembers that a recovered cluster has replaced its own (ADR 31)."""

from typing import Final

import msgspec

from raftreg.errors import ConfigurationError
from raftreg.raft.storage.disk import Disk

SUPERSEDED_FILE: Final = "superseded"


class Successor(msgspec.Struct, frozen=True):
    """Content of the file: the server of the recovered cluster that this server has met.

    Attributes:
        name, address: Its name and Raft address.
        cluster: Id of its lineage.
    """

    name: str
    address: str
    cluster: str


class Superseded(ConfigurationError):
    """A recovered cluster has replaced the cluster of this server."""

    code = "superseded"

    def __init__(self, successor: Successor, data_dir: str) -> None:
        super().__init__(
            f"this server's cluster was replaced by a recovered one, of {successor.name} at "
            f"{successor.address}, so {data_dir} is never served again. Move that directory away, "
            "and let this server join the recovered cluster. If that recovery was a mistake, keep "
            "the directory; see docs/operations/recovery.md"
        )


def read_successor(disk: Disk) -> Successor | None:
    """Return the content of the file; None if there is none."""
    if SUPERSEDED_FILE not in disk.list():
        return None
    return msgspec.json.decode(disk.read(SUPERSEDED_FILE), type=Successor)


def write_successor(disk: Disk, successor: Successor) -> None:
    """Write the file durably."""
    disk.write_durably(SUPERSEDED_FILE, msgspec.json.encode(successor))
