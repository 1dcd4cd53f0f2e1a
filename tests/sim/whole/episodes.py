"""Faults that last, and operations of a cluster. Each one leaves a majority that can commit."""

import json
import math
from collections.abc import Callable
from functools import partial
from itertools import combinations
from unittest import mock

from raftreg_agent.process.ending import RESTART_SIGNAL
from raftreg_cli.processes.survivor import Survivor
from tests.sim.scheduler import Violation
from tests.sim.states import Rare
from tests.sim.whole.deadlines import Deadlines
from tests.sim.whole.holders import Holders
from tests.sim.whole.process import Process, ServerProcess
from tests.sim.whole.scene import Scene
from tests.sim.whole.state_rules import DEAD

QUOTA_BYTES = 1 << 20
RESTART_LEASE_S = 8.0


class Episodes:
    """Each public method injects a fault, and tells the scene what it excuses."""

    def __init__(self, scene: Scene, holders: Holders, deadlines: Deadlines) -> None:
        self._scene = scene
        self._holders = holders
        self._deadlines = deadlines
        self._world, self._rng = scene.world, scene.rng
        self._servers = scene.hosts[: scene.world.size]

    def _impair(self, host: Process) -> Process:
        self._world.note(f"{host.name} is the victim")
        self._scene.impaired.add(host.name)
        return host

    def _server(self) -> ServerProcess:
        """Choose the leader, or a server that feeds a view."""
        leader, feeding = self._world.leader(), self._scene.source_of(self._scene.hosts[-1])
        return self._rng.choice([leader, feeding, feeding] if feeding else [leader])

    def _follower(self) -> ServerProcess:
        return self._rng.choice([server for server in self._servers if not server.leads])

    def _agent(self) -> Process:
        """Choose an agent; one whose program holds a lock, if possible."""
        agents = self._scene.hosts[self._world.size :]
        return self._rng.choice([it for it in agents if it in self._holders.running] or agents)

    def _cut_from_peers(self, server: Process) -> None:
        for other in self._world.servers:
            self._world.network.cut(server.name, other)

    def _may_kill_leader(self) -> None:
        self._world.run(self._rng.uniform(0, 3))
        if self._rng.random() < 0.5 and (leader := self._world.leader()) is not None:
            self._impair(leader).kill()

    # --- disks and lines

    def hung_disk(self) -> None:
        """The syncs of one server do not return. A renewal there waits for its session's expiry."""
        session = json.loads(self._scene.demand("PUT", "session/create", {"TTL": "1s"}))["ID"]
        server = self._impair(self._server())
        server.disk.hang()
        renew = partial(self._scene.call, "PUT", f"session/renew/{session}", at=server)
        self._world.timeline.call_later(2.5, lambda: self._world.spawn(renew))

    def slow_leader(self) -> None:
        """The leader's syncs are slow. Writes must become fast again."""
        self._impair(self._world.leader()).disk.stall(self._rng.choice((1.0, 2.0)))

    def slow_disks(self) -> None:
        """All syncs are slow."""
        sync_s = self._rng.choice((0.7, 2.0))
        self._world.note(f"syncs take {sync_s} s")
        self._scene.slack_s = 4 * sync_s
        for server in self._servers:
            server.disk.stall(sync_s)
        self._may_kill_leader()

    def distant_server(self) -> None:
        """A follower has round trips of 0.6 s to its peers."""
        far, self._scene.slack_s = self._follower(), 2.5
        for server in self._servers:
            self._world.network.slow(far.name, server.name, round_trip_s=0.6)

    def distant_agent(self) -> None:
        """An agent has round trips of 0.6 s to the servers."""
        far, self._scene.slack_s = self._agent(), 2.5
        for server in self._servers:
            self._world.network.slow(far.name, server.name, round_trip_s=0.6)

    def narrow_lines(self) -> None:
        """Large values pass lines of 10 Mbit/s, which two peers share, without an election."""
        leaders, self._scene.slack_s = self._world.witness.invariants.leaders, 2.5
        term = max(leaders)
        for a, b in combinations(self._scene.hosts, 2):
            self._world.network.slow(a.name, b.name, bits_per_s=5e6)
        for _ in range(3):
            self._scene.demand("PUT", "kv/large", self._rng.randbytes(500_000))
        self._scene.demand("DELETE", "kv/large")
        if max(leaders) != term:
            raise Violation("a large value has deposed the leader")

    def cut_path(self) -> None:
        """Only the path between the leader and one follower is cut. All hosts must work."""
        self._world.network.cut(self._world.leader().name, self._follower().name)

    def cut_server(self) -> None:
        """A server reaches agents and clients, but no peer."""
        self._cut_from_peers(self._impair(self._server()))

    def island(self) -> None:
        """An agent reaches only one server, which reaches no peer."""
        agent, server = self._impair(self._scene.hosts[-1]), self._impair(self._server())
        self._cut_from_peers(server)
        self._world.network.cut_off(agent.name, clients=("clients", server.name))

    def empty_server(self) -> None:
        """A server starts without data and reaches no peer."""
        server = self._impair(self._server())
        self._cut_from_peers(server)
        server.wipe()

    # --- hosts

    def dead_server(self) -> None:
        """A server loses its power."""
        self._impair(self._server()).lose_power()

    def dead_agent(self) -> None:
        """An agent dies, and perhaps the leader before it has noticed."""
        self._impair(self._agent()).kill()
        self._may_kill_leader()

    def cut_agent(self) -> None:
        """An agent reaches only its clients. An operator may end the session of its holder."""
        agent = self._impair(self._agent())
        self._world.network.cut_off(agent.name, clients=("clients",))
        if (lock := self._holders.running.get(agent)) and self._rng.random() < 0.5:
            self._scene.demand("PUT", f"session/destroy/{lock.session}")

    def lonely_start(self) -> None:
        """An agent starts with its saved view, and reaches only its clients."""
        agent = self._impair(self._agent())
        agent.terminate(RESTART_SIGNAL)
        self._world.run_while(lambda: agent.running, "the end of a process")
        self._world.network.cut_off(agent.name, clients=("clients",))
        self._world.run(6)
        agent.start()

    def mass_silence(self) -> None:
        """Most hosts die. They stay in discovery for a minute, and then leave it."""
        dead = [agent for agent in self._world.agents.values() if agent not in self._scene.hosts]
        self._deadlines.hold_s, ended = 100.0, self._world.witness.leases.ended_at
        for agent in dead:
            self._impair(agent).kill()
        self._world.run(55)
        if any(agent.name in ended for agent in dead):
            raise Violation("a mass silence has not delayed the expiry of hosts")
        self._world.run_while(lambda: any(it.name not in ended for it in dead), "their expiry", 50)

    # --- work that is interrupted

    def interrupted_expiry(self) -> None:
        """A leader is deposed while it proposes the expiry of a host, and then leads again."""
        world, leader, agent = self._world, self._world.leader(), self._agent()
        self._scene.judged_since = math.inf
        agent.pause(6)

        def depose(state: Rare, _host: str) -> None:
            if state is Rare.EXPIRY_PROPOSED and leader.leads:
                agent.loop.resume()
                self._cut_from_peers(leader)

        with mock.patch.object(world.witness.reached, "on_state", depose):
            world.run_while(lambda: world.leader() in {leader, None}, "another leader")
        world.network.heal()
        world.run(2)
        self._scene.demand("POST", f"operator/raft/transfer-leader?id={leader.server_id}")
        self._scene.judged_since = self._scene.now

    def interrupted_copy(self) -> None:
        """A view misses changes. Its copy from a restarted server breaks, and it moves on."""
        world, agent, server = self._world, self._impair(self._agent()), self._follower()
        self._scene.judged_since, view = math.inf, agent.app.view
        world.network.cut_off(agent.name, clients=("clients",))
        large = [{"Name": name, "Notes": self._rng.randbytes(30_000).hex()} for name in "abc"]
        rows = {"Node": "missed", "Address": "10.1.2.1", "Checks": large}
        self._scene.demand("PUT", "catalog/register", rows)
        for _ in range(world.limits.entries_max):
            self._scene.demand("PUT", "kv/snapshot", at=server)
        world.run(0.5)
        server.kill()
        server.start()
        world.run(0.5)
        world.network.heal()
        world.network.cut_off(agent.name, clients=("clients", server.name))
        world.network.slow(agent.name, server.name, bits_per_s=1e6)
        world.network.reset_host(agent.name)
        world.run_while(lambda: not (view._building or "missed" in view.catalog.nodes), "a copy")
        self._impair(server).lose_power()
        world.network.reset_host(agent.name)
        world.network.heal()

    def interrupted_restart(self) -> None:
        """An agent returns from a planned restart and dies. Its usual lease counts again."""
        agent = self._impair(self._agent())
        agent.settings["restart_lease_s"] = 60.0
        for down_s in (0, 4):  # the first restart reads the setting
            agent.terminate(RESTART_SIGNAL)
            self._world.run_while(lambda: agent.running, "the end of a process")
            self._world.run(down_s)
            agent.start()
            self._world.run(2)
        agent.kill()

    # --- operations

    def planned_restart(self) -> None:
        """A host is down for longer than its usual lease, and the leader changes."""
        host = self._impair(self._rng.choice((self._agent(), self._server())))
        self._scene.demand("PUT", "session/create", {"TTL": "1s"}, host)
        host.terminate(RESTART_SIGNAL)
        self._world.run_while(lambda: host.running, "the end of a process")
        self._scene.demand("POST", "operator/raft/transfer-leader")
        self._world.run(4.5)
        if host.name in self._world.witness.leases.ended_at:
            raise Violation(f"the lease of {host.name} ended in a planned restart")
        if self._rng.random() < 0.5:
            host.start()

    def restore(self) -> None:
        """A backup from before the present holders is restored."""
        self._scene.judged_since = math.inf
        self._scene.demand("PUT", "snapshot", self._scene.backup)

    def recovery(self) -> None:
        """All servers but one lose their data. That one founds a cluster, which the others join."""
        world, survivor = self._world, self._follower()
        self._scene.judged_since = math.inf
        for server in self._servers:
            server.kill()
        recovery = Survivor(survivor.disk, survivor._settings())
        state = recovery.become_successor()
        recovery.write()
        world.witness.recovered(state)
        survivor.start()
        for server in self._servers:
            server.expect = None
            if server is not survivor:
                server.wipe()

    def clone(self) -> None:
        """A copy of a server's disk starts on another host."""
        original, clone = self._server(), self._world.servers[f"n{self._world.size + 1}"]
        clone.is_clone, clone.settings = True, {**original.settings, "node": original.name}
        for name in original.disk.list():
            clone.disk.set_content(name, original.disk.read(name))
        clone.start()
        self._world.run_while(lambda: "copied" not in clone.disk.list(), "the refusal of a clone")
        self._world.witness.reached(Rare.COPY_REFUSED)
        clone.kill()

    def full_store(self) -> None:
        """Keys fill the store. Sessions still begin, and instances keep their checks."""
        scene, size_bytes, number = self._scene, QUOTA_BYTES // 4, 0
        while size_bytes > 16:
            number += 1
            if scene.request("PUT", f"kv/fill/{number}", bytes(size_bytes)).status != 200:
                size_bytes //= 4
        self._world.witness.reached(Rare.STORE_FULL)
        scene.demand("PUT", "session/create", {"TTL": "2s"})
        agent, path = self._agent(), "agent/service/register?replace-existing-checks"
        scene.demand("DELETE", "kv/fill/1")
        for number in range(12):
            check = {"TTL": "1m", "Notes": "x" * 50_000}
            scene.request("PUT", path, {"ID": f"full{number}", "Name": DEAD, "Check": check}, agent)
        self._world.run(2)
        for number in range(12):
            scene.request("PUT", f"agent/service/deregister/full{number}", at=agent)
        scene.demand("DELETE", "kv/fill/?recurse")


Episode = Callable[[Episodes], None]
EPISODES: tuple[Episode, ...] = tuple(
    method for name, method in vars(Episodes).items() if not name.startswith("_")
)
