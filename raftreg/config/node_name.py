"""The name of a node whose settings give none.

The default is the host name up to the first dot. Consul uses the whole host name, so an agent whose
first start replaces Consul's does that too. A file in its data directory keeps this choice.
"""

import os
import socket
from pathlib import Path
from typing import Final

#: An empty file in the data directory.
WHOLE_NAME: Final = "whole-host-name"
#: An agent of any version has one of these files after its first start.
_OF_A_START: Final = ("node-id", "registrations.log")


def short_host_name() -> str:
    """Return the host name up to its first dot."""
    return socket.gethostname().split(".")[0] or "localhost"


def is_whole_host_name(name: str) -> bool:
    """Return whether a name is the host name, and differs from `short_host_name`."""
    return "." in name and name == socket.gethostname()


def default_name(data_dir: str, *, replaces_consul: bool) -> str:
    """Return the name of the agent with a data directory, which need not exist or be readable."""

    def has(name: str) -> bool:
        return os.access(Path(data_dir, name), os.F_OK)

    is_whole = has(WHOLE_NAME) or (replaces_consul and not any(map(has, _OF_A_START)))
    return socket.gethostname() if is_whole else short_host_name()
