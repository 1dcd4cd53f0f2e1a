"""Faults of membership: wiped servers, joins and leaves, leadership transfers, kills during
compaction.
"""

import asyncio
from random import Random
from typing import Any, ClassVar, Final
from urllib.parse import quote

from jepsen_like.environment.api import Environment, Host
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import Evidence, Fault
from jepsen_like.nemeses.disk import SMALL_SNAPSHOTS

_CHANGE_S_MAX: Final = 15.0
_SNAPSHOT_S_MAX: Final = 25.0  #: includes the start of the server, on a busy machine
_LOOK_S: Final = 0.002
_CUT_S_MAX: Final = 0.1
_VOTERS_MIN: Final = 3


class WipeOne(Fault):
    """A server loses its data directory and joins again under its old name.

    Either an operator removes the old member first, or the new one replaces it by itself.
    """

    name = "wipe-one"

    def __init__(self) -> None:
        self._wiped: dict[str, Any] | None = None

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Begin the fault; return what it affects, for the history."""
        if not await operators.whole(environment, environment.servers, _CHANGE_S_MAX):
            return {"skipped": "not all servers are healthy"}
        host = rng.choice(environment.servers)
        known = await operators.members(environment)
        former_id = known.get(host.name, {}).get("ID")
        self._wiped = {"host": host.name, "former_id": former_id, "removed": False}
        await operators.empty(host)
        if rng.random() < 0.5:
            self._wiped["removed"] = await operators.remove(environment, host, _CHANGE_S_MAX)
        return dict(self._wiped)

    async def heal(self, environment: Environment) -> Evidence:
        """End the fault and repair its damage; return the proof that it acted."""
        wiped, self._wiped = self._wiped, None
        await operators.revive(environment)
        if wiped is None:
            return Evidence(acted=False)
        host = environment.host(wiped["host"])
        rejoined = await operators.rejoin(environment, host)
        known = await operators.members(environment)
        new_id = known.get(host.name, {}).get("ID")
        facts = {**wiped, "new_id": new_id, "rejoined": rejoined}
        return Evidence(acted=new_id is not None and new_id != wiped["former_id"], facts=facts)


class Membership(Fault):
    """Spare servers join and members leave, one change after the other."""

    name = "membership"
    spares: ClassVar[int] = 2
    hold_s = (1.0, 4.0)

    def __init__(self) -> None:
        self._changes: list[dict[str, Any]] = []
        self._away: dict[str, Host] = {}
        self._joined: dict[str, Host] = {}

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Begin the fault; return what it affects, for the history."""
        for _ in range(rng.randint(2, 4)):
            joins = [one for one in environment.spares if one.name not in self._joined]
            voters = len(environment.servers) - len(self._away) + len(self._joined)
            leaves = self._removable(environment) if voters > _VOTERS_MIN else []
            if joins and (not leaves or rng.random() < 0.5):
                await self._join(environment, rng.choice(joins))
            elif leaves:
                await self._leave(environment, rng.choice(leaves))
        return {"changes": list(self._changes)}

    async def heal(self, environment: Environment) -> Evidence:
        """End the fault; see `Fault.heal`. Afterwards all servers are members, and no spare is."""
        changes, self._changes = self._changes, []
        for host in list(self._away.values()):
            await operators.empty(host)
            await operators.rejoin(environment, host)
            del self._away[host.name]
        for host in list(self._joined.values()):
            removed = await operators.remove(environment, host)
            await operators.empty(host)
            if removed:
                del self._joined[host.name]
        await operators.revive(environment)
        known = await operators.members(environment)
        facts = {"changes": changes, "members": sorted(known)}
        return Evidence(acted=any(one["done"] for one in changes), facts=facts)

    def _removable(self, environment: Environment) -> list[Host]:
        return [one for one in environment.servers if one.name not in self._away]

    async def _join(self, environment: Environment, host: Host) -> None:
        self._joined[host.name] = host
        done = await operators.rejoin(environment, host, _CHANGE_S_MAX)
        self._changes.append({"join": host.name, "done": done})

    async def _leave(self, environment: Environment, host: Host) -> None:
        """Remove a member and stop it. If the removal fails, it stays a member."""
        self._away[host.name] = host
        done = await operators.remove(environment, host, _CHANGE_S_MAX)
        if done:
            await host.stop()
        else:
            del self._away[host.name]
        self._changes.append({"leave": host.name, "done": done})


class TransferLeader(Fault):
    """Leadership is transferred several times."""

    name = "transfer-leader"
    hold_s = (0.5, 2.0)

    def __init__(self) -> None:
        self._transfers: list[dict[str, Any]] = []

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Begin the fault; return what it affects, for the history."""
        for _ in range(rng.randint(3, 6)):
            self._transfers.append(await self._transfer(environment, rng))
            await asyncio.sleep(rng.uniform(0.0, 0.5))
        return {"transfers": list(self._transfers)}

    async def heal(self, environment: Environment) -> Evidence:
        """End the fault and repair its damage; return the proof that it acted."""
        transfers, self._transfers = self._transfers, []
        await operators.revive(environment)
        done = [one for one in transfers if one["from"] and one["to"] not in {None, one["from"]}]
        return Evidence(acted=bool(done), facts={"transfers": transfers, "done": len(done)})

    async def _transfer(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Transfer the leadership, to a given server or to any.

        Return the change for the history.
        """
        before = await environment.leader()
        if before is None:
            return {"from": None, "to": None}
        others = [host for host in operators.running(environment.servers) if host is not before]
        path = "/v1/operator/raft/transfer-leader"
        if others and rng.random() < 0.5:
            path += f"?id={quote(rng.choice(others).name)}"
        answer = await environment.ask(before, path, "PUT")
        after = await environment.leader()
        success = isinstance(answer, dict) and answer.get("Success") is True
        return {"from": before.name, "to": after.name if after else None, "answered": success}


class SnapshotRestart(Fault):
    """A server is made to compact its log often, and is killed while it writes a snapshot."""

    name = "snapshot-restart"
    hold_s = (0.5, 2.0)

    def __init__(self) -> None:
        self._kills: list[dict[str, Any]] = []
        self._host: str | None = None

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Begin the fault; return what it affects, for the history."""
        host = rng.choice(operators.running(environment.servers) or environment.servers)
        self._host = host.name
        await host.stop()
        for _ in range(rng.randint(2, 4)):
            await host.start(variables=SMALL_SNAPSHOTS)
            seen = await self._await_snapshot(host)
            # Kill at once, or a little later: during the rename, or while the log is truncated.
            await asyncio.sleep(rng.choice((0.0, rng.uniform(0.0, _CUT_S_MAX))))
            await host.kill()
            self._kills.append({"host": host.name, "writing": seen, "left": _snapshots(host)})
            if seen is None:  # the load has ended
                break
        return {"kills": list(self._kills)}

    async def heal(self, environment: Environment) -> Evidence:
        """End the fault and repair its damage; return the proof that it acted."""
        kills, self._kills = self._kills, []
        name, self._host = self._host, None
        if name is not None:
            # It still runs with small snapshots if the injection was interrupted.
            await environment.host(name).kill()
        await operators.revive(environment)
        if name is None:
            return Evidence(acted=False)
        back = await operators.whole(environment, [environment.host(name)])
        facts = {"kills": kills, "whole_again": back}
        return Evidence(acted=any(one["writing"] for one in kills), facts=facts)

    async def _await_snapshot(self, host: Host) -> str | None:
        """Return the name of a snapshot that is being written; None if none was seen in time."""
        now = asyncio.get_running_loop().time
        ends_s = now() + _SNAPSHOT_S_MAX
        while now() < ends_s:
            for path in _listed(host):
                if path.startswith("snapshot-") and path.endswith(".tmp"):
                    return path
            await asyncio.sleep(_LOOK_S)
        return None


def _listed(host: Host) -> list[str]:
    folder = host.data_dir / "raft"
    return sorted(path.name for path in folder.iterdir()) if folder.exists() else []


def _snapshots(host: Host) -> list[str]:
    return [name for name in _listed(host) if name.startswith("snapshot-")]


FAULTS: tuple[type[Fault], ...] = (WipeOne, Membership, TransferLeader, SnapshotRestart)
