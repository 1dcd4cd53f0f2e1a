"""The first configuration entries of a cluster, which a leader writes from a directory."""

from pathlib import Path

import structlog

from raftreg.core import reads
from raftreg.core.commands import ConfigBatch, ConfigSet
from raftreg.core.config.entries import OPERATIONS_MAX
from raftreg.core.config.entry_history import Stamp
from raftreg.core.results import Refused
from raftreg.errors import ConfigurationError
from raftreg.model import ConfigEntry
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.schema.config.files import read_entries, valid_entries
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import propose_in_term

BOOTSTRAP_AUTHOR = "first entries"  #: shown in the history of the entries

_log = structlog.get_logger(__name__)


class BootstrapEntries:
    """Configuration entries in a directory, like Consul's `config_entries.bootstrap`.

    A new leader writes those that are missing, and never replaces one. A deleted entry is not
    written again as long as the history holds its deletion.

    Args:
        folder: Path of the directory; "" for none.
        replica: Takes proposals.
        machine: Holds the present entries.
        clock: Dates the entries.

    Raises:
        ConfigurationError: A file is invalid; the text names the file and the field.
    """

    def __init__(
        self, folder: str, replica: ReplicaAPI, machine: RegistryMachine, clock: Clock
    ) -> None:
        self._folder = folder
        self._replica = replica
        self._machine = machine
        self._clock = clock
        self._entries = _read(folder) if folder else ()
        self._written_in: int | None = None

    async def write(self, term: int) -> None:
        """Write the missing entries in one batch, once in each term.

        Args:
            term: Term of this leader; in another term nothing is written.

        Raises:
            RaftregError: The batch may not have been written; repeat it.
        """
        if self._written_in != term:
            await self._write_missing(term)
            self._written_in = term

    async def _write_missing(self, term: int) -> None:
        state = self._machine.state
        missing = [
            ConfigSet(entry=entry, cas=0)
            for entry in self._entries
            if not reads.config_versions(state, entry.kind, entry.name).value
        ]
        if not missing:
            return
        written_ms = int(self._clock.wall() * 1000)
        stamp = Stamp(
            author=BOOTSTRAP_AUTHOR, message=f"from {self._folder}", written_ms=written_ms
        )
        batch = ConfigBatch(operations=tuple(missing), stamp=stamp)
        outcome = await propose_in_term(
            self._replica, batch, term, by_servers(self._clock, "config_entries_dir")
        )
        if isinstance(outcome.result, Refused):
            # They contradict the present entries, which an operator has to resolve.
            _log.error("first_entries_refused", reason=outcome.result.message)
        else:
            _log.info("first_entries_written", count=len(missing), folder=self._folder)


def _read(folder: str) -> tuple[ConfigEntry, ...]:
    """Read the entries in a directory; see `BootstrapEntries` for the error."""
    if not Path(folder).is_dir():
        raise ConfigurationError(f"config_entries_dir: {folder} is not a directory")
    found = valid_entries(read_entries([Path(folder)], OPERATIONS_MAX))
    return tuple(entry for _, entry in found.values())
