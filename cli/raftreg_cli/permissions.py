"""Asks a registry what a token may do. A registry leaves out of its lists what it may not read."""

from collections.abc import Iterable
from typing import Final

from raftreg.client.api import RegistryClient
from raftreg_cli.batches import batches

#: A resource and a name, such as ("service", "web").
Named = tuple[str, str]

ACL_OFF: Final = 401  #: status without access control
_QUESTIONS_MAX: Final = 64  #: of a request, in both registries


async def denied(client: RegistryClient, access: str, objects: Iterable[Named]) -> list[Named]:
    """Return the objects to which the token lacks an access; none without access control."""
    found: list[Named] = []
    for batch in batches(objects, _QUESTIONS_MAX):
        asked = [{"Resource": kind, "Access": access, "Segment": name} for kind, name in batch]
        response = await client.request(
            "POST", "/v1/internal/acl/authorize", json=asked, accept=(200, ACL_OFF)
        )
        if response.status == ACL_OFF:
            break
        found += (
            each for each, row in zip(batch, response.json(), strict=True) if not row["Allow"]
        )
    return found


def listed(objects: Iterable[Named]) -> str:
    """Return the first objects as text for people."""
    names = [f'{kind} "{name}"' for kind, name in sorted(objects)]
    return ", ".join([*names[:10], "…"] if len(names) > 10 else names)
