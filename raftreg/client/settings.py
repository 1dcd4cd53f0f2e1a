"""Typed settings that follow the keys under a prefix: `RegistryClient.settings`."""

import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, cast, get_type_hints

import msgspec
from msgspec.inspect import type_info

from raftreg.client import records
from raftreg.client.http import FILTERED_HEADER, Response
from raftreg.client.options import key_path
from raftreg.client.registration import running
from raftreg.client.requester import Requester
from raftreg.client.watch import Change, Live
from raftreg.client.work_reports import note_error, reporting
from raftreg.decoding import json_value
from raftreg.errors import ConfigurationError, Forbidden, RaftregError
from raftreg.problems.work import note
from raftreg.read_scopes import UNREADABLE_HEADER

#: A blocking query is retried for its whole time, so an outage is logged only after that.
_WAIT_S: Final = 30.0
_log = logging.getLogger(__name__)


@asynccontextmanager
async def settings[T](client: Requester, prefix: str, kind: type[T]) -> AsyncIterator[Live[T]]:
    """Implement `RegistryClient.settings`."""
    prefix = prefix and prefix.removesuffix("/") + "/"
    watch = partial(
        client.watch,
        key_path(prefix),
        partial(_decoded, prefix, kind),
        params={"recurse": ""},
        accept=(200, 404),
        wait_s=_WAIT_S,
        patience_s=0,
    )

    async def follow() -> None:
        async with reporting(client, f"RegistryClient.settings({prefix!r})"):
            await _follow(client, live, changes, watch)

    async with aclosing(watch()) as changes:
        live = Live((await anext(changes)).value)
        async with running([follow()]):
            yield live


async def _follow[T](
    client: Requester,
    live: Live[T],
    changes: AsyncGenerator[Change[T]],
    watch: Callable[[], AsyncGenerator[Change[T]]],
) -> None:
    """Keep a value up to date for ever. Log each new cause that ends a watch, and start another."""
    logged, failures = "", 0
    while True:
        try:
            async with aclosing(changes):
                async for change in changes:
                    live.value, logged, failures = change.value, "", 0
                    note("Reading them", "")
        except RaftregError as error:
            note_error("Reading them", error)
            if error.message != logged:
                _log.warning("the settings keep their last values: %s", error.explained)
            logged, failures = error.message, failures + 1
            await client.pause(failures)
        changes = watch()


def _decoded[T](prefix: str, kind: type[T], response: Response) -> T:
    """Convert a list of keys to settings. Raises as `RegistryClient.settings` does."""
    if UNREADABLE_HEADER in response.headers or FILTERED_HEADER in response.headers:
        raise Forbidden(
            f"Permission denied: the request lacks permission 'key:read' on \"{prefix}\""
        )
    hints = get_type_hints(kind, include_extras=True)
    values = {each.key.removeprefix(prefix): each.value for each in records.kv_entries(response)}
    try:
        names = {each.encode_name: each.name for each in cast(Any, type_info(kind)).fields}
        fields = {key: _field(values[key], hints[names[key]]) for key in names if key in values}
        return msgspec.convert(fields, kind, strict=False)
    except Exception as error:  # also those of the program's `__post_init__`
        raise ConfigurationError(f"invalid settings below {prefix!r}: {error}") from error


def _field(value: bytes, hint: Any) -> Any:
    """Return a value as text; as JSON if the type of its field accepts no such text."""
    text = value.decode()
    try:
        msgspec.convert(text, hint, strict=False)
    except msgspec.ValidationError:
        with suppress(msgspec.DecodeError):
            return json_value(value)
    return text
