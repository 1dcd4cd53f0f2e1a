"""What commands add for a person's context: they name it, and keep its addresses up to date."""

import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click

from raftreg.client.access.client_file import NAME
from raftreg.client.api import RegistryClient
from raftreg.client.http import Response
from raftreg.client.transport.request import SAFE_METHODS
from raftreg.errors import RaftregError
from raftreg_cli.output import printable

#: Comments in a person's `client.toml`. They are no fields, which clients of 0.5 would refuse.
USER: Final = "# Person: "
FIXED: Final = "# The addresses are not updated: they are from `invite --address`."
#: Seconds between two updates while the first server answers, and the time limit of an update.
_UPDATE_EVERY_S, _UPDATE_S = 60.0, 1.0
_ONLY_ASKING: Final = ("/v1/acl/login/dry-run", "/v1/internal/acl/authorize")


class RemoteClient(RegistryClient):
    """Names the context before a command's first write, unless a program reads JSON from stderr."""

    async def request(self, method: str, path: str, **options: Any) -> Response:
        """See `Requester.request`."""
        meta = click.get_current_context().meta
        if "raftreg.has_written" not in meta and _is_write(method, path, options):
            meta["raftreg.has_written"] = True
            if meta["raftreg.output"] != "json" or sys.stderr.isatty():
                click.echo(printable(f"Writing to context {meta['raftreg.context']}."), err=True)
        return await super().request(method, path, **options)


def _is_write(method: str, path: str, options: dict[str, Any]) -> bool:
    """Return whether a request changes something: dry runs and transactions of reads do not."""
    if path == "/v1/txn":
        return any(each.get("KV", {}).get("Verb") != "get" for each in options["json"])
    is_dry = (options.get("params") or {}).get("dry-run") is not None
    return not (method in SAFE_METHODS or path in _ONLY_ASKING or is_dry)


async def follow(client: RegistryClient, directory: Path, reached: str) -> None:
    """Store the present servers, if that is due or the first address is dead. Errors are ignored.

    Nothing is stored if the address that answers is no server's, such as a load balancer's.

    Args:
        client: Verifies the servers by the CA of the file.
        directory: Has the file, whose modification time is that of the last attempt.
        reached: The first address that has accepted a connection.
    """
    with suppress(OSError, ValueError, RaftregError):
        client.prefer(reached)
        old = (path := (directory / NAME).resolve()).read_text()
        is_recent = 0 <= client.clock.wall() - path.stat().st_mtime < _UPDATE_EVERY_S
        if FIXED in old or (is_recent and f'http_addr = "{reached}' in old):
            return
        from raftreg.schema.access.joining import SERVERS_PATH, Address  # noqa: PLC0415  # heavy
        from raftreg_cli.setup.layout import MARK, PUBLIC, Layout  # noqa: PLC0415  # likewise

        if MARK not in old:  # written by hand
            return
        os.utime(path)
        response = await client.request(
            "GET", SERVERS_PATH, params={"dc": None}, deadline_s=_UPDATE_S, repeat_s=0.0
        )
        urls = [f"https://{address}" for address in response.json(list[Address])]
        new = re.sub("(?m)^http_addr = .*", f'http_addr = "{",".join(urls)}"', old)
        with (layout := Layout(path.parent, path.parent)).locked():
            if response.address in urls and path.read_text() == old:  # `join` may have run
                layout.write(path, new, PUBLIC)
