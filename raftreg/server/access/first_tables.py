"""The time after the start of a server in which it has no tables of access control yet."""

from collections.abc import Awaitable, Callable

from raftreg.config import AccessSettings
from raftreg.errors import NoLeader
from raftreg.server.machine import RegistryMachine


class FirstTables:
    """Tells whether a server may decide by its tables. In an empty state access control is off.

    Args:
        settings: Settings of access control of this server.
        machine: Holds the tables.
        catch_up: Returns when the state has every change that was acknowledged before the call.
    """

    def __init__(
        self,
        settings: AccessSettings,
        machine: RegistryMachine,
        catch_up: Callable[[], Awaitable[object]],
    ) -> None:
        self._machine = machine
        self._catch_up = catch_up
        self._is_behind = settings.enabled
        self._is_closed = settings.starts_closed
        if self._is_closed:
            machine.on_change(self._open_when_on)

    def _open_when_on(self, *_: object) -> None:
        if self._machine.state.acl.is_on:
            self._is_closed = False

    def is_closed(self) -> bool:
        """Return whether the settings deny by default, and the leader has not turned that on yet.

        Once access control was on, this stays False: an operator may turn it off again.
        """
        return self._is_closed and not self._machine.state.acl.is_on

    def are_awaited(self) -> bool:
        """Return whether requests have to wait for `confirm`."""
        return self.is_closed() or (self._is_behind and not self._machine.state.acl.is_on)

    async def confirm(self) -> None:
        """Return when the tables have every change that was acknowledged before the call.

        Raises:
            NoLeader: No majority confirmed this in time, or the server `is_closed`.
        """
        await self._catch_up()
        self._is_behind = False
        if self.is_closed():
            raise NoLeader("the leader has not turned access control on yet")
