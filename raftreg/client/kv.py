"""The KV store: `client.kv`."""

from collections.abc import AsyncGenerator

from raftreg.client import records
from raftreg.client.deltas import Delta, Table, deltas
from raftreg.client.http import Response
from raftreg.client.options import (
    DEFAULT_READ,
    ParamValue,
    Read,
    Value,
    key_path,
    typed,
    value_bytes,
)
from raftreg.client.requester import Requester
from raftreg.client.watch import Change
from raftreg.errors import NotFound
from raftreg.model import KVEntry

_FOUND_OR_NOT = (200, 404)


_Entries = list[KVEntry]  # inside KVAPI, `list` is a method
_Texts = list[str]


class KVAPI:
    """Keys and values. A write that the client repeats takes effect once."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def get(self, key: str, *, read: Read = DEFAULT_READ) -> KVEntry | None:
        """Return the entry of a key; None when it does not exist."""
        response = await self._client.request(
            "GET", key_path(key), params=read.params(), accept=_FOUND_OR_NOT
        )
        return _first(response)

    async def value(self, key: str, *, read: Read = DEFAULT_READ) -> bytes:
        """Return the value of a key.

        Raises:
            NotFound: The key does not exist.
        """
        entry = await self.get(key, read=read)
        if entry is None:
            raise NotFound(f"there is no key {key!r}")
        return entry.value

    async def list(self, prefix: str = "", *, read: Read = DEFAULT_READ) -> _Entries:
        """Return all entries under a prefix, in the order of their keys."""
        response = await self._client.request(
            "GET", key_path(prefix), params=read.params(recurse=""), accept=_FOUND_OR_NOT
        )
        return records.kv_entries(response)

    async def keys(
        self, prefix: str = "", *, separator: str = "", read: Read = DEFAULT_READ
    ) -> _Texts:
        """Return the keys under a prefix; a `separator` cuts them off after its next occurrence."""
        query = read.params(keys="", separator=separator or None)
        response = await self._client.request(
            "GET", key_path(prefix), params=query, accept=_FOUND_OR_NOT
        )
        return records.kv_keys(response)

    async def put(
        self, key: str, value: Value, *, flags: int = 0, ttl_s: float | None = None
    ) -> bool:
        """Set a value unconditionally. The result is True.

        Args:
            key: The key.
            value: Bytes, or text that is stored as UTF-8; at most 512 KiB.
            flags: Number that is stored with the value and has no meaning for the registry.
            ttl_s: Seconds (1 to a year) after which the key is deleted unless it is renewed. None:
                never; a TTL from an earlier write is removed. Also in `cas` and `acquire`.
        """
        return await self._set(key, value, flags, ttl_s)

    async def cas(
        self, key: str, value: Value, index: int, *, flags: int = 0, ttl_s: float | None = None
    ) -> bool:
        """Set a value if the key's ModifyIndex is still `index` (0: if there is no such key).

        Returns:
            False when the index differs; then nothing is changed.
        """
        return await self._set(key, value, flags, ttl_s, cas=typed("index", index, int))

    async def acquire(
        self, key: str, value: Value, session: str, *, flags: int = 0, ttl_s: float | None = None
    ) -> bool:
        """Lock a key for a session and set its value; False when it can't be locked now.

        It can't while another session holds it, or during its lock delay.

        Raises:
            Rejected: The session does not exist.
        """
        return await self._set(key, value, flags, ttl_s, acquire=typed("session", session, str))

    async def renew(
        self, key: str, *, ttl_s: float | None = None, index: int | None = None
    ) -> bool:
        """Restart the TTL of a key. Its value and indexes stay, and no watch wakes up.

        Args:
            key: The key.
            ttl_s: New TTL, in seconds; None: the present one.
            index: Renew only if the key's ModifyIndex is still this.

        Returns:
            False when the key does not exist or has another index.

        Raises:
            InvalidRequest: The key has no TTL, and `ttl_s` is None.
        """
        return await self._write("PUT", key, None, renew="", cas=index, ttl=_ttl(ttl_s))

    async def release(self, key: str, value: Value, session: str, *, flags: int = 0) -> bool:
        """Unlock a key and set its value; False when the session does not hold it."""
        return await self._set(key, value, flags, None, release=typed("session", session, str))

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        """Delete a key. Returns False only if its ModifyIndex differs from `cas`."""
        return await self._write("DELETE", key, None, cas=cas)

    async def delete_tree(self, prefix: str) -> bool:
        """Delete all keys under a prefix. The result is True, also if there are none."""
        return await self._write("DELETE", prefix, None, recurse="")

    async def _set(
        self, key: str, value: Value, flags: int, ttl_s: float | None, **condition: ParamValue
    ) -> bool:
        body = value_bytes(value)
        return await self._write(
            "PUT", key, body, flags=flags or None, ttl=_ttl(ttl_s), **condition
        )

    async def _write(self, method: str, key: str, value: bytes | None, **query: ParamValue) -> bool:
        response = await self._client.request(method, key_path(key), params=query, data=value)
        return bool(response.json(bool))

    def watch(
        self, key: str, *, read: Read = DEFAULT_READ, patience_s: float | None = None
    ) -> AsyncGenerator[Change[KVEntry | None]]:
        """Yield the entry now and after each change; None while the key does not exist.

        Arguments and errors are those of `RegistryClient.watch`.
        """
        return self._client.watch(
            key_path(key), _first, params=read.params(), accept=_FOUND_OR_NOT, patience_s=patience_s
        )

    def watch_tree(
        self, prefix: str, *, read: Read = DEFAULT_READ, patience_s: float | None = None
    ) -> AsyncGenerator[Change[_Entries]]:
        """Yield all entries under a prefix, now and after each change."""
        return self._client.watch(
            key_path(prefix),
            records.kv_entries,
            params=read.params(recurse=""),
            accept=_FOUND_OR_NOT,
            patience_s=patience_s,
        )

    def watch_deltas(
        self, prefix: str, *, read: Read = DEFAULT_READ, patience_s: float | None = None
    ) -> AsyncGenerator[Delta[KVEntry]]:
        """Yield added, changed and removed entries under a prefix; the first delta adds all."""
        return deltas(
            self._client,
            key_path(prefix),
            Table(records.kv_entry, lambda entry: entry.key),
            params=read.params(recurse=""),
            patience_s=patience_s,
        )


def _ttl(ttl_s: float | None) -> str | None:
    return None if ttl_s is None else records.duration_text(ttl_s)


def _first(response: Response) -> KVEntry | None:
    entries = records.kv_entries(response)
    return entries[0] if entries else None
