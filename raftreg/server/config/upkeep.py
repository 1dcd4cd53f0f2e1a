"""The leader's upkeep of configuration entries: the default intention, and former versions."""

from raftreg.core.commands import IntentionSet, VersionsTrim
from raftreg.core.config.entry_history import Stamp
from raftreg.core.config.intentions import exact
from raftreg.server.context import Context


class EntryUpkeep:
    """Steps of `Upkeep`, which also run as soon as a change leaves work for them."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._denies_calls = context.settings.default_intention_policy == "deny"
        context.machine.on_change(self._changed, ignores_keys=True)

    async def keep_default_intention(self, term: int) -> None:
        """Write a deny from `*` to `*` if the settings ask for one, and that pair has none."""
        if self._lacks_default_intention():
            written_ms = int(self._context.clock.wall() * 1000)
            stamp = Stamp(author="default_intention_policy", written_ms=written_ms)
            deny = IntentionSet(source="*", destination="*", action="deny", stamp=stamp)
            await self._context.upkeep.propose(deny, term)

    async def trim_versions(self, term: int) -> None:
        """Drop old versions of entries, in steps that are short and leave room for many writes."""
        context = self._context
        while self._has_too_many_versions():
            step_bytes = context.quota.versions_bytes_max // 16 + 1
            left_bytes = context.machine.state.config_history.former_bytes - step_bytes
            outcome = await context.upkeep.propose(VersionsTrim(bytes_max=left_bytes), term)
            if outcome.result is not True:
                return

    def _lacks_default_intention(self) -> bool:
        return self._denies_calls and not exact(self._context.machine.state.config, "*", "*")

    def _has_too_many_versions(self) -> bool:
        former_bytes = self._context.machine.state.config_history.former_bytes
        return former_bytes > self._context.quota.versions_bytes_max

    def _changed(self, *_: object) -> None:
        if self._context.leadership.term is not None and (
            self._has_too_many_versions() or self._lacks_default_intention()
        ):
            self._context.upkeep.wake()
