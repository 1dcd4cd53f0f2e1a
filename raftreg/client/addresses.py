"""Addresses of a client, as its argument or the environment gives them."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

#: The first variable that is set wins. `raftreg` reads the same ones.
ADDRESS_VARIABLES: Final = ("RAFTREG_HTTP_ADDR", "CONSUL_HTTP_ADDR")
LOCAL_AGENT: Final = "127.0.0.1"  #: port 8500, or 8501 for HTTPS


def address_list(addresses: str | Sequence[str] | None) -> Sequence[str]:
    """Return addresses as a list.

    Args:
        addresses: A list, or a text with commas between them. None: those in the environment, or
            else the local agent.
    """
    if addresses is None:
        addresses = next(filter(None, map(os.environ.get, ADDRESS_VARIABLES)), LOCAL_AGENT)
    if isinstance(addresses, str):
        return [each.strip() for each in addresses.split(",") if each.strip()] or [addresses]
    return addresses
