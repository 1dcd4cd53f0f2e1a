"""The name of a node whose settings give none.

The default is the host name up to the first dot. Consul uses the whole host name, so an agent whose
first start replaces Consul's does that too. A file in its data directory keeps this choice.
"""

import os
import re
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

#: An empty file in the data directory.
WHOLE_NAME: Final = "whole-host-name"
#: An agent of any version has one of these files after its first start.
_OF_A_START: Final = ("node-id", "registrations.log")
#: Default of `forget_after_s` for a name that `is_generated`.
GENERATED_FORGET_AFTER_S: Final = 60.0
_CONTAINER_ID: Final = "[0-9a-f]{12}"
#: The random suffix of `generateName`. The pods of a StatefulSet end in their number instead.
_POD_NAME: Final = ".+-[bcdfghjklmnpqrstvwxz24-9]{5}"


def short_host_name() -> str:
    """Return the host name up to its first dot."""
    return socket.gethostname().split(".")[0] or "localhost"


def is_whole_host_name(name: str) -> bool:
    """Return whether a name is the host name, and differs from `short_host_name`."""
    return "." in name and name == socket.gethostname()


def is_generated(name: str, env: Mapping[str, str]) -> bool:
    """Return whether a host name is that of one container or pod, which its successor lacks."""
    is_pod = "KUBERNETES_SERVICE_HOST" in env and re.fullmatch(_POD_NAME, name)
    return bool(is_pod or re.fullmatch(_CONTAINER_ID, name))


def default_name(data_dir: str, *, replaces_consul: bool) -> str:
    """Return the name of the agent with a data directory, which need not exist or be readable."""

    def has(name: str) -> bool:
        return os.access(Path(data_dir, name), os.F_OK)

    is_whole = has(WHOLE_NAME) or (replaces_consul and not any(map(has, _OF_A_START)))
    return socket.gethostname() if is_whole else short_host_name()
