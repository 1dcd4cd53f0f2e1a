"""Reload of the settings: applies those that can change at run time, and names all others."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Collection, Iterator
from pathlib import Path
from typing import Final

import msgspec
import structlog

from raftreg.config import DnsSettings
from raftreg.config.processes import ProcessSettings

#: Settings of `[dns]` that other parts use too, or that the listeners have copied.
_DNS_FIXED: Final = (
    "domain",
    "alt_domain",
    "datacenter",
    "tcp_connections_max",
    "tcp_queries_max",
    "tcp_idle_s",
)
DNS: Final = (
    "recursors",
    *(f"dns.{name}" for name in DnsSettings.__struct_fields__ if name not in _DNS_FIXED),
)
#: Internal fields, with the setting that they stand in for.
_SHOWN_AS: Final = {"found_address": "advertise"}

#: Gets the new settings. It may raise `ConfigurationError`; the next reload calls it again.
Apply = Callable[[ProcessSettings], Awaitable[None] | None]

log = structlog.get_logger(__name__)


def changed_names(old: msgspec.Struct, new: msgspec.Struct, prefix: str = "") -> Iterator[str]:
    """Yield the names of the settings that differ, such as "dns.service_ttl"."""
    for name in old.__struct_fields__:
        before, after = getattr(old, name), getattr(new, name)
        if isinstance(before, msgspec.Struct):
            yield from changed_names(before, after, f"{prefix}{name}.")
        elif before != after:
            yield prefix + name


def reloaded_dns(running: DnsSettings, new: DnsSettings) -> DnsSettings:
    """Return the settings of DNS after a reload: the new ones, except those that need a restart."""
    return msgspec.structs.replace(new, **{name: getattr(running, name) for name in _DNS_FIXED})


class SettingsReloader:
    """Reads the settings again, and hands changes to the parts that can apply them.

    Args:
        settings: The settings with which the process has started.
        read: Reads the settings as at the start; it may block. None: they never change.
        file: The file of the settings; None if there is none.

    Attributes:
        waiting: Names of the changed settings that need a restart.
    """

    def __init__(
        self,
        settings: ProcessSettings,
        read: Callable[[], ProcessSettings] | None = None,
        file: Path | None = None,
    ) -> None:
        self.started_with = self._applied = settings
        self.read = read
        self.file = file
        self._parts: list[tuple[Collection[str], Apply]] = []
        self.waiting: list[str] = []

    def on(self, names: Collection[str], apply: Apply) -> None:
        """Call a function when one of these settings has changed."""
        self._parts.append((names, apply))

    async def reload(self) -> None:
        """Read the settings, apply changes, and log their names; never values, which may be tokens.

        Raises:
            ConfigurationError: A file or a value can't be used.
        """
        if self.read is None:
            return
        new = await asyncio.to_thread(self.read)
        names = changed_names(self.started_with, new)
        self.waiting = [_SHOWN_AS.get(name, name) for name in names if not self._parts_for(name)]
        if self.waiting:
            log.warning("restart_needed", settings=self.waiting)
        changed = [name for name in changed_names(self._applied, new) if self._parts_for(name)]
        for apply in dict.fromkeys(each for name in changed for each in self._parts_for(name)):
            if inspect.isawaitable(result := apply(new)):
                await result
        self._applied = new
        if changed:
            log.info("settings_reloaded", settings=changed)

    def _parts_for(self, name: str) -> list[Apply]:
        return [apply for names, apply in self._parts if name in names]
