"""Keys of etcd for `raftreg kv import`: from its JSON gateway, or from the output of `etcdctl`.

etcd's keys are bytes and often begin with "/", which is removed here: a path of the HTTP API would
need it escaped. See https://etcd.io/docs/v3.5/dev-guide/api_grpc_gateway/.
"""

from base64 import b64encode
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any, Final

import click
import msgspec

from raftreg.client.api import RegistryClient
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.wording import listed
from raftreg_cli.harms import confirm
from raftreg_cli.kv.entry import Entry, check_entry
from raftreg_cli.output import printable

_PAGE_KEYS: Final = 200
_LEASED: Final = "it has a lease"
#: The gateway writes 64-bit numbers as strings, `etcdctl` as numbers.
_Number = int | str


class _Pair(msgspec.Struct, frozen=True):
    key: bytes
    value: bytes = b""
    mod_revision: _Number = 0
    lease: _Number = 0


class Header(msgspec.Struct, frozen=True):
    """State of etcd. Each change raises the revision, and a restore lowers it."""

    revision: _Number = 0
    cluster_id: _Number = 0


class Found(msgspec.Struct, frozen=True):
    """Response to a range request."""

    header: Header
    kvs: tuple[_Pair, ...] = ()
    more: bool = False


class Converted(msgspec.Struct, frozen=True):
    """Keys for the registry.

    Attributes:
        entries: Keys with their values.
        left_out: Reasons by key, for keys that the registry can't hold as they are.
    """

    entries: tuple[Entry, ...]
    left_out: Mapping[str, str]


def from_output(data: bytes, source: str, prefix: str = "") -> Converted:
    """Convert the output of `etcdctl get --prefix KEY -w json`.

    If `--limit` has cut it, `left_out` says so.

    Args:
        data: The output.
        source: Its file, for the error.
        prefix: Prefix to add to every key.

    Raises:
        InvalidRequest: It is something else, or has no values.
    """
    try:
        found = msgspec.json.decode(data, type=Found)
    except (msgspec.DecodeError, UnicodeDecodeError) as problem:
        raise InvalidRequest(
            f"{source} is no export of keys, and no output of `etcdctl get -w json`: {problem}"
        ) from None
    if found.kvs and not any(pair.value for pair in found.kvs):
        raise InvalidRequest(
            f"{source} has no value, and would empty existing keys: run etcdctl without "
            "--keys-only, or import with --etcd if all values are empty"
        )
    keys = converted(found.kvs, prefix)
    cut = {"all further keys": "the output is cut; run etcdctl without --limit"}
    return Converted(keys.entries, {**keys.left_out, **cut}) if found.more else keys


def converted(pairs: Iterable[_Pair], prefix: str) -> Converted:
    """Convert keys, with a prefix added to their names, and say which can't be."""
    entries: dict[str, Entry] = {}
    left_out: dict[str, str] = {}
    for pair in pairs:
        key = name_of(pair.key)
        if reason := _obstacle(pair, prefix, key, entries):
            left_out[text_of(pair.key)] = reason
        else:
            entries[key] = Entry(prefix + key, value=pair.value)
    return Converted(tuple(entries.values()), left_out)


def name_of(key: bytes) -> str:
    """Return the name of a key in the registry."""
    return key.decode("utf-8", "replace").removeprefix("/")


def text_of(key: bytes) -> str:
    """Return a key as text for people; bytes that are not UTF-8 are escaped."""
    return key.decode("utf-8", "backslashreplace")


def _obstacle(pair: _Pair, prefix: str, key: str, known: Mapping[str, Entry]) -> str:
    """Return why a key can't be imported; "" if it can."""
    if int(pair.lease):
        return _LEASED
    if key.encode() not in (pair.key, pair.key.removeprefix(b"/")):
        return "it is not UTF-8"
    if not key:
        return "its name is empty"
    if key in known:
        return f"{key!r} exists with and without a slash in front"
    try:
        check_entry(Entry(prefix + key, value=pair.value))
    except (InvalidRequest, TooLarge) as refusal:
        return refusal.message
    return ""


def report(left_out: Mapping[str, str]) -> None:
    """Print on stderr which keys are not imported."""
    for key, reason in left_out.items():
        click.echo(f"Not imported: {printable(key)}: {reason}", err=True)


def confirm_losses(left_out: Mapping[str, str]) -> None:
    """Confirm an import that lacks keys. A key with a lease is no loss: its program writes it."""
    if lost := [f"{key} ({reason})" for key, reason in left_out.items() if reason != _LEASED]:
        confirm(f"The import would leave out {listed(lost)}.")


class Etcd:
    """The keys with a prefix in etcd.

    Args:
        client: Client with the addresses of etcd's members.
        prefix: The prefix; "" for all keys.
    """

    def __init__(self, client: RegistryClient, prefix: str) -> None:
        self._client = client
        self._start = prefix.encode() or b"\0"
        self._end = end_of(prefix.encode())

    async def header(self) -> Header:
        """Return the present state of etcd."""
        return (await self._range(self._start, limit=1, keys_only=True)).header

    async def listing(self, revision: int) -> dict[bytes, int]:
        """Return the keys at a revision, each with that of its last change; see `pairs`."""
        pairs = self.pairs(revision, keys_only=True)
        return {pair.key: int(pair.mod_revision) async for pair in pairs}

    async def pairs(self, revision: int, **options: Any) -> AsyncIterator[_Pair]:
        """Yield the keys at a revision.

        Args:
            revision: The revision.
            options: Further fields of the request.

        Raises:
            RaftregError: etcd does not answer, or has compacted that revision.
        """
        start, more, limit = self._start, True, _PAGE_KEYS
        while more:
            try:
                found = await self._range(start, revision=revision, limit=limit, **options)
            except TooLarge:  # etcd limits the number of keys in a response, but not its size
                limit //= 4
                if not limit:
                    raise
                continue
            for pair in found.kvs:
                yield pair
            more = found.more and bool(found.kvs)
            start = found.kvs[-1].key + b"\0" if found.kvs else start

    async def _range(self, start: bytes, **options: Any) -> Found:
        span = {"key": b64encode(start).decode(), "range_end": b64encode(self._end).decode()}
        # A read: it may be sent again.
        response = await self._client.request(
            "POST", "/v3/kv/range", json={**span, **options}, idempotent=True
        )
        found: Found = response.json(Found)
        return found


def end_of(prefix: bytes) -> bytes:
    """Return the end of the range of keys with a prefix; a zero byte means no end."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"
