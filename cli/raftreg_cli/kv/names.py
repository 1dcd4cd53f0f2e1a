"""The keys that a name on a command line means. The HTTP API takes names as they are."""

from contextlib import suppress
from typing import Final

import click

from raftreg.client.options import Consistency, Read
from raftreg.errors import InvalidRequest, RaftregError
from raftreg_cli.call import Call

_KEEPS: Final = "raftreg.keep_slash"
_STALE: Final = Read(consistency=Consistency.STALE)

keep_slash_option = click.option(
    "--keep-slash",
    is_flag=True,
    expose_value=False,
    callback=lambda ctx, _, value: ctx.meta.update({_KEEPS: value}),
    help="Take a leading slash as part of the key, instead of dropping it.",
)


def bare(name: str) -> str:
    """Drop the leading slashes of a key or prefix, unless `--keep-slash` was given."""
    return name if click.get_current_context().meta[_KEEPS] else name.lstrip("/")


async def meant(call: Call, name: str) -> str:
    """Do as `bare`, but raise `InvalidRequest` if that would miss keys that have the slash."""
    key, found = bare(name), []
    if key and key != name:
        with suppress(RaftregError):  # a token may cover only one form
            async with call.connect(call.addresses) as own:  # its hidden rows are no result
                found = await own.kv.keys(name, separator="/", read=_STALE)
    if found:
        raise InvalidRequest(f"{found[0]!r} exists with the slash: add --keep-slash to mean it")
    return key


def folder_of(key: str) -> str:
    """Return the prefix of the keys below a key: `app/` for `app`, which leaves out `app-dev/`."""
    return key and f"{key.removesuffix('/')}/"
