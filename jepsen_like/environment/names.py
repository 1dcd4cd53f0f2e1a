"""Host names of a run: a file that is mounted on /etc/hosts inside the sandbox."""

import contextlib
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from jepsen_like.environment import sandbox

#: The name that has the addresses of all servers.
SERVERS: Final = "servers.test"
#: Makes the resolver return all addresses of a name in the file, not the first (host.conf(5)).
ENVIRONMENT: Final = {"RESOLV_MULTI": "on"}
_HOSTS: Final = "/etc/hosts"
_SIZE_BYTES: Final = 4096
_MOUNT_S_MAX: Final = 20.0


def of(server: str) -> str:
    """Return the name that has the address of one server."""
    return f"{server}.test"


class Records:
    """The address records that all processes of the sandbox resolve.

    Args:
        file: The mounted file.
    """

    def __init__(self, file: Path) -> None:
        self._file = file

    def replace(self, records: Iterable[tuple[str, str]]) -> None:
        """Replace all records by these pairs of name and address."""
        lines = [f"{address} {name}\n" for name, address in (("localhost", "127.0.0.1"), *records)]
        # One write of a constant size, without truncation: no reader finds the file empty.
        with self._file.open("r+b", buffering=0) as file:
            file.write("".join(lines).ljust(_SIZE_BYTES, "#").encode("ascii"))


@contextlib.contextmanager
def mounted(file: Path) -> Iterator[Records]:
    """Create a file, and let it stand for /etc/hosts while a block runs. Only for a sandbox."""
    assert sandbox.inside(), "the machine's own names must stay"
    file.touch()
    subprocess.run(["mount", "--bind", str(file), _HOSTS], check=True, timeout=_MOUNT_S_MAX)
    try:
        yield Records(file)
    finally:
        subprocess.run(["umount", "--lazy", _HOSTS], check=False, timeout=_MOUNT_S_MAX)
