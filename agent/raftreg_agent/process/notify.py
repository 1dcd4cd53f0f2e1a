"""Service notifications for systemd (sd_notify(3)), sent to the socket in `NOTIFY_SOCKET`."""

import contextlib
import os
import socket
from array import array
from collections.abc import Sequence

from raftreg.config import AgentSettings
from raftreg.config.binding import lasting_endpoints
from raftreg.config.kept_sockets import KEPT

READY = "READY=1"
STOPPING = "STOPPING=1"
RELOADING = "RELOADING=1"


def sd_notify(state: str, address: str | None = None, descriptors: Sequence[int] = ()) -> bool:
    """Send a state to systemd.

    Args:
        state: One of the constants above, or another message.
        address: Socket to send to; None: `NOTIFY_SOCKET`. A leading "@" means an abstract socket.
        descriptors: File descriptors that go with the message.

    Returns:
        False if there is no socket or it can't be reached.
    """
    target = os.environ.get("NOTIFY_SOCKET", "") if address is None else address
    if not target:
        return False
    rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", descriptors))]
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        target = "\0" + target[1:] if target[0] == "@" else target
        sock.sendmsg([state.encode()], rights if descriptors else [], 0, target)
        return True
    return False


def keep_sockets(settings: AgentSettings) -> None:
    """Let the listening sockets outlive this process, if `FDSTORE` says that systemd keeps them.

    Call it once, before any socket is opened.
    """
    if os.environ.get("FDSTORE", "0") != "0":
        KEPT.open(
            lasting_endpoints(settings),
            lambda message, descriptors: sd_notify(message, None, descriptors),
            os.environ,
        )
