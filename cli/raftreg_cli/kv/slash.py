"""A slash at the start of a key or prefix. Consul's commands drop it; here a key may have one.

An export has the keys of both forms. Other reads of present keys drop the slash if no key has it. A
write or deletion never does: it would reach keys that were not named.
"""

from contextlib import suppress

import click

from raftreg.client.api import RegistryClient
from raftreg.client.options import DEFAULT_READ, Read
from raftreg.errors import Forbidden, TooLarge


def warn_of_slash(key: str) -> None:
    """Warn if a key or prefix that is used as it is begins with a slash."""
    if key.startswith("/"):
        fact = f"the slash is part of the key: {key!r} is not {key.lstrip('/')!r}"
        click.echo(f"Warning: {fact}. Keys usually begin without one.", err=True)


async def prefix_to_read(client: RegistryClient, prefix: str, read: Read = DEFAULT_READ) -> str:
    """Return a prefix without its leading slash if only that form has keys; otherwise warn."""
    bare = prefix.lstrip("/")
    if (
        bare != prefix
        and not await has_keys(client, prefix, read)
        and await has_keys(client, bare, read)
    ):
        return bare
    warn_of_slash(prefix)
    return prefix


async def keys_to_export(client: RegistryClient, prefix: str) -> list[str]:
    """Return the keys under a prefix with and without its slash: a backup must lack neither."""
    keys: list[str] = []
    denial = None
    for form in sorted({prefix, prefix.lstrip("/")}):
        try:
            keys += await client.kv.keys(form)
        except Forbidden as error:  # a token may cover only one form
            denial = error
    if denial and not keys:
        raise denial
    return list(dict.fromkeys(keys))


async def has_keys(client: RegistryClient, prefix: str, read: Read = DEFAULT_READ) -> bool | None:
    """Return whether a key begins with a prefix; None if the caller can't list them."""
    with suppress(Forbidden, TooLarge):
        return bool(await client.kv.keys(prefix, separator="/", read=read))
    return None
