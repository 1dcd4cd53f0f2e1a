"""A stopped server whose cluster has lost its majority, and its change into a cluster of one."""

import msgspec

from raftreg.config import ServerSettings
from raftreg.core.state import State
from raftreg.raft import offline
from raftreg.raft.cluster.clones import COPIED_FILE
from raftreg.raft.cluster.superseded import SUPERSEDED_FILE, read_successor
from raftreg.raft.storage.disk import Disk
from raftreg.server.machine import RegistryMachine
from raftreg_cli.processes.founding import as_member, recover_state

#: Time in which sidecars get certificates of the new root, while the former ones still work. A
#: backup gets none: it misses hours of writes, and a survivor usually misses none.
_ROOT_GRACE_S = 600


class Survivor:
    """All that the data directory of a server holds. Only `write` changes the directory.

    The server keeps its id. So agents know it.

    Args:
        disk: The locked directory.
        settings: Settings of the server.

    Attributes:
        server: The server, as a voter.
        members: The newest configuration in its log.
        last_term, last_index: Term and index of the last entry of its log.
        keys, sessions: Their number after that entry.
        successor: The recovered cluster that has stopped this server; None if none has.

    Raises:
        StorageError: The data is damaged, or of a newer version.
    """

    def __init__(self, disk: Disk, settings: ServerSettings) -> None:
        self._disk = disk
        self._machine = RegistryMachine()
        self._node = node = offline.replay(disk, self._machine)
        self._bans = [name for name in (SUPERSEDED_FILE, COPIED_FILE) if name in disk.list()]
        member = node.configuration.get(node.server.id) or as_member(settings, node.server.id)
        self.server = msgspec.structs.replace(member, voter=True)
        self.members = sorted(node.configuration.servers, key=lambda each: each.name)
        self.last_term, self.last_index = node.last_log_term, node.last_log_index
        self.keys, self.sessions = len(self._machine.state.kv), len(self._machine.state.sessions)
        self.successor = read_successor(disk)

    @property
    def is_cluster_of_one(self) -> bool:
        """True if the server leads when it is started as it is."""
        return self.members == [self.server] and not self._bans

    @property
    def id_if_usable(self) -> str:
        """Id of the server if it can take part in its cluster as it is; otherwise ""."""
        return "" if self._bans else self.server.id

    def become_successor(self, *, is_forced: bool = False) -> State:
        """Turn the state in memory into that of the recovered cluster, and return it."""
        former = {each.id: each.address for each in self.members if each.id != self.server.id}
        if self.successor is not None:
            former[self.successor.cluster] = self.successor.address
        recover_state(self._machine.state, former, is_forced=is_forced, root_grace_s=_ROOT_GRACE_S)
        return self._machine.state

    def write(self) -> None:
        """Write the recovered cluster. After a crash the directory has that or the former one."""
        state = self._machine.state
        _, requests, chunks = self._node.state.capture()
        offline.found(
            self._disk,
            self.server,
            level=state.level,
            index=state.index,
            time_ms=state.time_ms,  # the lock delay counts from it; the log's time may be later
            chunks=chunks,
            requests=requests,
        )
        for name in self._bans:
            self._disk.remove(name)
