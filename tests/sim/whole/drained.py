"""Starts and ends drains past their guard."""

import msgspec

from raftreg.core.commands import ConfigSet
from raftreg.core.drains import DRAIN, Drain, Phase, name_of
from raftreg.core.history.origin import Actor, Origin
from raftreg.model import ConfigEntry
from raftreg.server.writes import propose_in_term


def drain_of(node, reason=""):
    body = msgspec.to_builtins(Drain(node=node, phase=Phase.ACTIVE, reason=reason))
    return ConfigSet(entry=ConfigEntry(kind=DRAIN, name=name_of(node), body=body))


def drain(world, host, reason=""):
    world.json(world.leader(), "PUT", f"drain/{host.name}", reason=reason, force="true")
    world.run(2)


def end_drain(world, host):
    world.json(world.leader(), "DELETE", f"drain/{host.name}")


def propose(world, command):
    leader = world.leader()
    term, origin = leader.replica.status().term, Origin(0, Actor())
    done = world.spawn(lambda: propose_in_term(leader.replica, command, term, origin), leader)
    world.run_while(lambda: not done, "the entry of a drain")
    return done[0].result
