"""Warns of an instance whose address callers can't use. The agent examines it."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import click

from raftreg.client.api import RegistryClient
from raftreg.client.options import segment
from raftreg.errors import RaftregError

_DEADLINE_S = 2.0
_PAUSES_S = (2, 2, 4, 8, 16, 32, 64)


async def warn_of_address(client: RegistryClient, service_id: str) -> bool:
    """Print the agent's finding; False if it has none, does not tell, or can't be asked."""
    with suppress(RaftregError):
        response = await client.request(
            "GET",
            f"/v1/agent/service/{segment(service_id)}",
            params={"check-address": ""},
            deadline_s=_DEADLINE_S,
            repeat_s=0.0,
        )
        if text := response.json().get("AddressProblem"):
            click.echo(f"Warning: {text}", err=True)
            return True
    return False


async def warn_during_start(client: RegistryClient, service_id: Callable[[], str]) -> None:
    """Ask a few times, since a program opens its port only after a while. Warn at most once."""
    for pause_s in _PAUSES_S:
        await asyncio.sleep(pause_s)
        if service_id() and await warn_of_address(client, service_id()):
            return
