"""Reads the listeners of this host. Unlike a probe, that disturbs no program.

psutil would also read all connections, and the files of all processes.
"""

import struct
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from itertools import islice
from pathlib import Path
from typing import Final

_LISTEN: Final = "0A"


def listening_ports() -> dict[int, set[str]]:
    """Return the bound addresses by port; nothing on a system other than Linux. It blocks."""
    found: dict[int, set[str]] = {}
    for name in ("tcp", "tcp6"):
        with suppress(OSError), Path("/proc/net", name).open(encoding="ascii") as table:
            for line in islice(table, 1, None):
                _, local, _, state, *_ = line.split()
                if state != _LISTEN:  # listeners come first
                    break
                host, port = local.split(":")
                found.setdefault(int(port, 16), set()).add(_address(host))
    return found


def _address(text: str) -> str:
    """Convert hexadecimal words of 32 bits, which are in the machine's byte order."""
    words = [int(text[at : at + 8], 16) for at in range(0, len(text), 8)]
    address = ip_address(struct.pack(f"={len(words)}I", *words))
    return str((isinstance(address, IPv6Address) and address.ipv4_mapped) or address)
